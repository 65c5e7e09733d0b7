package archivefirst

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestLastIDsAreRightAndStayWithinTheirLimit(t *testing.T) {
	const maxKeys = 40
	cache := lastIDs{limit: maxKeys * entryOverhead}
	random := rand.New(rand.NewPCG(1, 2))
	truth := map[evtlog.StreamName]map[string]evtid.ID{"q/a": {}, "q/b": {}}
	hits := 0
	for n := 1; n <= 20_000; n++ {
		stream := []evtlog.StreamName{"q/a", "q/a", "q/a", "q/b"}[random.IntN(4)]
		key, last := strconv.Itoa(random.IntN(50)), truth[stream]
		for _, key := range []string{key, ""} {
			id, found := cache.find(stream, key, last[""])
			if found && id != last[key] || id.Less(last[key]) {
				t.Fatalf("step %d: find(%q) = %s, %t, but the last ID is %s", n, key, id, found, last[key])
			}
			if found && key != "" {
				hits++
			}
		}
		record := evtlog.Record{ID: archivetest.ID(n), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key)}}
		if isArchivedByAnother := random.IntN(100) == 0; !isArchivedByAnother {
			cache.add(stream, last[""], []evtlog.Record{record})
		}
		last[key], last[""] = record.ID, record.ID
		if keys := countKeys(cache.newer) + countKeys(cache.older); keys > maxKeys {
			t.Fatalf("step %d: %d keys are remembered", n, keys)
		}
	}
	if hits < 4000 {
		t.Errorf("only %d keys were found", hits)
	}
}

func countKeys(generation map[evtlog.StreamName]*keyRange) (keys int) {
	for _, r := range generation {
		keys += len(r.last)
	}
	return keys
}
