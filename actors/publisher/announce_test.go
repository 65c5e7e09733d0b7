package publisher

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The prev ID of an announcement is the newest ID that the writer knew, even if another process
// appended that record.
func TestPrevIsTheNewestKnownRecord(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := newFakePublisher(t, f, Config{})
	run(t, p)
	first, err := p.Append(t.Context(), evtlog.F("k", "v"))
	if err != nil {
		t.Fatal(err)
	}
	other, err := evtid.Make(first.UnixMilli()+30_000, 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	f.withLock(func() { f.write(other); f.onFlush = disconnectOnce(true) })
	if _, err := p.Announce(t.Context(), "e"); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "it is announced", func() bool { return p.Stats().Announced == 1 })
	records := f.all()
	want := `{"event":"e","job":"` + records[2].ID.String() + `","evt":"` + records[2].ID.String() + `","prev":"` + other.String() + `"}`
	if got := string(f.published[0]); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// After a lost reply the stream's top is the record itself, and the one before it is unknown.
func TestPrevIsEmptyAfterLostReply(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := newFakePublisher(t, f, Config{})
	run(t, p)
	if _, err := p.Append(t.Context(), evtlog.F("k", "v")); err != nil {
		t.Fatal(err)
	}
	f.withLock(func() { f.onFlush = disconnectOnce(true) })
	id, err := p.Announce(t.Context(), "e")
	if err != nil {
		t.Fatal(err)
	}
	wait.For(t, "it is announced", func() bool { return p.Stats().Announced == 1 })
	want := `{"event":"e","job":"` + id.String() + `","evt":"` + id.String() + `","prev":""}`
	if got := string(f.published[0]); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
