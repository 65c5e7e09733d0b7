package segment

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
)

func TestEachStreamHasItsOwnDirectory(t *testing.T) {
	bucket, err := objectstore.Open(t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, stream := range []evtlog.StreamName{"q/acme", "q/acme.", "q./acme", "q/Acme", "q/aux", "q/con.dead", "nul/s", "com1"} {
		name := Name(stream, evtid.ID{})
		if err := bucket.Put(t.Context(), archive.Object{Name: name}, []byte(stream)); err != nil {
			t.Errorf("%s: %v", stream, err)
		}
		if list, err := bucket.List(t.Context(), Folder(stream), "", 2); len(list) != 1 || list[0].Name != name {
			t.Errorf("%s: the folder contains %v, %v", stream, list, err)
		}
	}
}
