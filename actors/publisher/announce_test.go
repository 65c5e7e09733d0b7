package publisher

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// An announcement names the newest record that this writer knew, also one of another
// writer.
func TestPrevIsTheNewestKnownRecord(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := onFake(t, f, Config{})
	run(t, p)
	first, err := p.Append(t.Context(), evtlog.F("k", "v"))
	if err != nil {
		t.Fatal(err)
	}
	other, err := evtid.Make(first.UnixMilli()+30_000, 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	f.change(func() { f.write(other); f.onFlush = onceBroken(true) })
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
func TestRecordThatIsFoundAgainIsNotItsOwnPrev(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := onFake(t, f, Config{})
	run(t, p)
	if _, err := p.Append(t.Context(), evtlog.F("k", "v")); err != nil {
		t.Fatal(err)
	}
	f.change(func() { f.onFlush = onceBroken(true) })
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
