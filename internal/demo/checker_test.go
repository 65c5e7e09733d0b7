package demo

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func TestChecker(t *testing.T) {
	ids := make([]evtid.ID, 6)
	for i := range ids {
		ids[i], _ = evtid.Make(1_800_000_000_000+int64(i), 1, 0)
	}
	l := newChecker("a", "b")
	l.addReceipt(ids[0])
	l.addReceipt(ids[1])
	if c := l.totals(); c.Appended != 2 || c.Lost != 0 || c.Handled != 0 {
		t.Errorf("before anything is read the count is %+v", c)
	}
	l.addRead(ids[0])
	l.addRead(ids[2])
	l.addReceipt(ids[2])
	if c := l.totals(); c.Appended != 3 || c.Lost != 1 || len(c.Missing) != 1 || c.Missing[0] != ids[1].String() {
		t.Errorf("with a record that the reader has not met the count is %+v", c)
	}
	for _, group := range []string{"a", "b", "a"} {
		l.addHandled(group, ids[0])
	}
	l.addHandled("a", ids[2])
	if c := l.totals(); c.Handled != 1 || c.Twice != 1 {
		t.Errorf("the handled records are %+v", c)
	}
	if a, b := l.unhandled("a"), l.unhandled("b"); a != 1 || b != 2 {
		t.Errorf("group a lacks %d, group b %d", a, b)
	}
}
