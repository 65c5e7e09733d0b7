package deadlines

import (
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

// PartlyErased returns the keys that the caller must erase again. If a deadline fires or changes during
// an erasure, the entity's new record can survive without the key's earlier records. Pass the records
// that were appended since the erasure began. A key that has started again at sequence number 1 has a
// complete history, and is not returned.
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
