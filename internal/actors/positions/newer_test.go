package positions

import (
	"testing"

	"github.com/evtlog/evtlog"
)

func TestSnapshotWithAnUnknownFieldIsRejected(t *testing.T) {
	for _, text := range []string{`{"later":1}`, `{"settings":{"later":1}}`, `{"groups":{"g":{"later":1}}}`} {
		record := evtlog.Record{Fields: []evtlog.Field{evtlog.F(snapshotField, text)}}
		if _, err := decodeSnapshot([]evtlog.Record{record}); err == nil {
			t.Errorf("%s is accepted, so the next snapshot would drop the field", text)
		}
	}
}
