package runtime

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/removal"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/readahead"
)

// Unstable gives evtlog's own packages, such as entity and httplog, access to the internals of a runtime.
// Do not use it in an application: its methods can change or disappear in any release.
type Unstable struct{}

// StartOnHost is [Start] for a runtime that belongs to a data directory.
func (Unstable) StartOnHost(ctx context.Context, cfg Config, host UnstableHost) (*Runtime, error) {
	return startOnHost(ctx, cfg, host)
}

// EntityParts returns the parts of a stream that its entities use.
func (Unstable) EntityParts(s *Stream) *entitylog.Parts { return s.entityParts() }

// Needs returns the records that the groups of a stream with an archive still need.
func (Unstable) Needs(ctx context.Context, s *Stream) (removal.Needs, error) { return s.needs(ctx) }

// AdvanceArchive is [Admin.Reconcile] for a stream whose archive only simulates writes. It does not change Redis.
func (Unstable) AdvanceArchive(ctx context.Context, s *Stream) error {
	return errors.Join(s.tiers().AdvanceArchive(ctx), s.Dead().tiers().AdvanceArchive(ctx))
}

// ReadPageAndAhead is [ReadPage], but also reads the next page in the background. A page that is not
// up to date may be a second old.
func (Unstable) ReadPageAndAhead(ctx context.Context, log Log, after evtlog.ID) (Page, error) {
	s, key, err := log.scope()
	if err != nil {
		return Page{}, err
	}
	page, err := s.rt.readAheads.NextPage(ctx, readahead.Log{Reader: s.reader, Copies: &s.rt.copies, Open: s.ended}, key, after)
	return Page(page), err
}

// AppendPart is AppendAtomic for one part of a batch. rest contains the records of the later parts,
// which the check of the idempotency key also covers.
func (Unstable) AppendPart(ctx context.Context, log Log, precondition evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
	s, key, err := log.scope()
	if err != nil {
		return evtlog.ID{}, false, err
	}
	if key != "" {
		if err := s.Key(key).checkAll(records); err != nil {
			return evtlog.ID{}, false, err
		}
	}
	if err := s.prepareDirectAppend(ctx, "append to", records...); err != nil {
		return evtlog.ID{}, false, err
	}
	a := newAtomic(key, precondition, records)
	for _, fields := range rest {
		a.Rest = append(a.Rest, evtlog.Record{Fields: fields})
	}
	return s.sendConditional(ctx, a)
}
