package main

import (
	"io"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/tools"
)

func TestEmbeddedEntityRowsCanBeMeasured(t *testing.T) {
	tools.Test(t) // redis-cli and redis-benchmark
	e, err := newEnv(t.Context(), options{alone: true}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer e.close()
	tiny := embeddedEntitySizes{earlierEffects: 10, effects: 10, units: 20, commands: 3, pendingDeadlines: 20, dueDeadlines: 5}
	for _, b := range embeddedEntityBenchmarks(tiny) {
		rows := b.rows(t.Context(), e)
		if len(rows) != len(b.names) || rows[0].Error != "" || rows[0].Product == 0 {
			t.Errorf("%v gives %+v", b.names, rows)
		}
	}
}
