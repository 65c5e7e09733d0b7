package segment

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestReservedFieldsAreStoredInRawColumn(t *testing.T) {
	var c columns
	c.set(evtlog.Record{Fields: []evtlog.Field{evtlog.F("tenant", "eu"), evtlog.F("evtlog_once", "x")}})
	if !slices.Equal(c[columnName], []string{"tenant"}) || !slices.Equal(c[columnRaw], []string{"evtlog_once", "x"}) {
		t.Errorf("fields has %q, and raw %q", c[columnName], c[columnRaw])
	}
}
