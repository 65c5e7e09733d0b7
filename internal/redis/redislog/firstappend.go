package redislog

import (
	"strings"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// FirstAppend is what Redis stores under an idempotency key. It describes the append that used the key first.
type FirstAppend struct {
	// ID is that of the append's last record.
	ID evtid.ID
	// Digest covers all records of the append.
	Digest string
}

// FirstAppend returns the value of a's idempotency key if the current attempt is written.
func (a *AtomicRequest) FirstAppend() FirstAppend {
	return FirstAppend{ID: a.Records[len(a.Records)-1].ID, Digest: a.Tag.Digest}
}

// String returns the value in the form that Redis stores.
func (f FirstAppend) String() string { return f.ID.Entry() + " " + f.Digest }

func parseFirstAppend(value string) (FirstAppend, error) {
	entry, digest, _ := strings.Cut(value, " ")
	id, err := idAtOrBelow(entry)
	return FirstAppend{ID: id, Digest: digest}, err
}

// OutcomeOf returns [Duplicate] or [Mismatch] for a later append with the same idempotency key.
func (f FirstAppend) OutcomeOf(later *AtomicRequest) Outcome {
	if f.Digest == later.Tag.Digest || f.Digest == wire.ErasedDigest {
		return Duplicate
	}
	return Mismatch
}
