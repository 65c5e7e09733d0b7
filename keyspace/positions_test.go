package keyspace_test

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog/keyspace"
)

func TestOnlyAnArchiveAcceptsAPositionsStream(t *testing.T) {
	longest := keyspace.StreamName("shop/" + strings.Repeat("s", 128)).Dead()
	for _, name := range []keyspace.StreamName{"shop/orders", "orders:v1", longest} {
		positions := name.Positions()
		if name.IsInternal() || !positions.IsInternal() {
			t.Errorf("IsInternal confuses %q and %q", name, positions)
		}
		if positions.Check() == nil {
			t.Errorf("a program can open %q", positions)
		}
		if err := positions.CheckInArchive(); err != nil {
			t.Error(err)
		}
		if positions.Positions().CheckInArchive() == nil {
			t.Errorf("an archive accepts %q", positions.Positions())
		}
	}
}

func TestADeadlinesStreamIsInternal(t *testing.T) {
	name := keyspace.StreamName("shop/orders")
	deadlines := name.Deadlines()
	if !deadlines.IsInternal() || deadlines.Owner() != name || deadlines.Check() == nil {
		t.Errorf("%q is not an internal stream of %q", deadlines, name)
	}
	if err := deadlines.CheckInArchive(); err != nil {
		t.Error(err)
	}
}
