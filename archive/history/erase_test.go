package history

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/internal/logfile"
)

func TestCompactRemovesARecordErasedFromTheMiddleOfACommit(t *testing.T) {
	w, path := newWorld(t), filepath.Join(t.TempDir(), "archive.db")
	file := must(logfile.Open(path))
	defer file.Close()
	w.Archive = w.over(file)
	w.add(1, 3)
	inFile := func() bool { return bytes.Contains(must(os.ReadFile(path)), []byte(`{"n":1}`)) }
	before := inFile()
	must(w.Erase(w.ctx, stream, "k1"))
	check(file.Compact(w.ctx, io.Discard))
	if after := inFile(); !before || after {
		t.Fatalf("the file has the record before: %t, afterwards: %t", before, after)
	}
}
