package deadlines

import (
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
)

// PartlyErased returns those of the erased keys whose deadline has fired or changed during the
// erasure. records are the stream's remaining records from the start of the erasure. A key that was
// created anew, and therefore begins with its first event, is not returned.
func PartlyErased(erased []string, records iter.Seq2[evtlog.Record, error]) (keys []string, err error) {
	undecided := map[string]bool{}
	for _, key := range erased {
		undecided[key] = true
	}
	for r, err := range records {
		if err != nil {
			return nil, err
		}
		if seq, _ := r.Get(entitylog.SeqField); seq == "1" {
			delete(undecided, r.Key())
		}
		if _, marked := MarkOf(r); marked && undecided[r.Key()] {
			keys = append(keys, r.Key())
			delete(undecided, r.Key())
		}
	}
	return keys, nil
}
