package httplog

import (
	"runtime"
	"testing"
	"weak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

func liveRecord(event string) evtlog.Record {
	return evtlog.Record{Source: evtlog.Live, Fields: []evtlog.Field{evtlog.F(evtlog.DataField, event)}}
}

func TestJSONCacheDistinguishesRecordsWithSameID(t *testing.T) {
	t.Parallel()
	shared := newJSONCache()
	var records []evtlog.Record
	for range len(shared.slots) {
		records = append(records, liveRecord(`{"stream": 1}`), liveRecord(`{"stream": 2}`))
	}
	for _, rec := range records {
		for range 2 {
			if got, want := string(shared.append([]byte("["), rec)), string(recordjson.Append([]byte("["), rec)); got != want {
				t.Fatalf("got %s, want %s", got, want)
			}
		}
	}
}

func TestJSONCacheKeepsNoRecordInMemory(t *testing.T) {
	t.Parallel()
	shared, rec := newJSONCache(), liveRecord(`"erased"`)
	fields := weak.Make(&rec.Fields[0])
	shared.append(nil, rec)
	runtime.GC()
	if fields.Value() != nil {
		t.Error("the record is still in memory")
	}
	runtime.KeepAlive(shared)
}
