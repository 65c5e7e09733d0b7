package redislog

import (
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// A dead letter that would pass the limit for a record goes without the body;
// an id field, which a record cannot have, is renamed.
func TestDeadLetterFields(t *testing.T) {
	t.Parallel()
	d := DeadLetter{
		Group: "g", Reason: strings.Repeat("x", 5000), Attempts: 3, Last: time.Unix(9, 0),
		Record: evtlog.Record{ID: evtid.Max, Fields: []evtlog.Field{evtlog.F("id", "EVT00000000000"), evtlog.F("a", "1"), evtlog.F("a", "2")}},
	}
	full := d.compose(false)
	if full[0] != evtlog.F("dead_id", "EVT00000000000") || full[1] != evtlog.F("a", "1") || full[2] != evtlog.F("a", "2") {
		t.Errorf("fields = %v", full)
	}
	if d.Record.Fields[0].Name != "id" {
		t.Error("compose changed the entry")
	}
	if err := evtlog.CheckFields(full); err != nil {
		t.Errorf("the dead letter cannot be appended: %v", err)
	}
	r := evtlog.Record{Fields: full}
	if reason, _ := r.Get(FieldReason); len(reason) != MaxReason {
		t.Errorf("reason of %d bytes, want %d", len(reason), MaxReason)
	}
	if first, _ := r.Get(FieldFirst); first != time.Unix(9, 0).UTC().Format(time.RFC3339Nano) {
		t.Errorf("first = %q, want that of last when it is not known", first)
	}
	short := evtlog.Record{Fields: d.compose(true)}
	if _, ok := short.Get("a"); ok {
		t.Error("the truncated letter has the entry's fields")
	}
	if v, _ := short.Get(FieldTruncated); v != "true" {
		t.Error("the truncated letter does not say so")
	}
}
