package runtime

import (
	"context"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/removal"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
)

// newRemover stores keep as the stream's KeepFinished, and returns the remover of its finished entities.
func (s *Stream) newRemover(ctx context.Context, keep time.Duration) *removal.Remover {
	policy := &lifecycle.Policy{Stream: s.tiers(), KeepFinished: keep, Store: s.positions, Logger: s.rt.cfg.Logger}
	_ = s.rt.firstExpiries.run(ctx, openExpiryTimeout, policy.Adopt) // after a failure, the remover's first cycle stores the setting
	return removal.New(removal.Config{Stream: s.name, Policy: policy, Logger: s.rt.cfg.Logger, Needs: s.needs, Remove: entityRuntime{s}.RemoveKeys})
}

func (e entityRuntime) ClearKeepFinished(ctx context.Context) {
	s := e.stream
	if !s.archives() {
		return
	}
	_ = s.rt.verifications.run(ctx, openExpiryTimeout, func(ctx context.Context) error { // an outage must not keep the entities from starting
		return lifecycle.ClearKeepFinished(ctx, s.positions, s.rt.Now())
	})
}

// drainRemovals removes the finished keys that are old enough. A program that runs only briefly would
// otherwise stop before the remover's first attempt.
func (rt *Runtime) drainRemovals(ctx context.Context) error {
	for _, s := range rt.Streams() {
		remover := s.remover.Load()
		if remover == nil {
			continue
		}
		if err := s.archiver.Flush(ctx); err != nil { // the groups' positions end at the published watermark
			return err
		}
		if err := s.tiers().Upload(ctx); err != nil { // a key is removed only once it has left the archive
			return err
		}
		if err := remover.RunNow(ctx); err != nil {
			return err
		}
	}
	return nil
}

// needs returns the records that the stream's groups still need. The stream must have an archive.
//
// A record can move between a group and the dead-letter stream in both directions, and always arrives before it
// leaves. If the groups do not have it when they are read, its dead letter is open at that moment. That dead letter
// was either open in the listing before, or is new in the listing afterwards.
func (s *Stream) needs(ctx context.Context) (n removal.Needs, err error) {
	err = s.recovery.WithGroups(ctx, func() error {
		open, newest, err := s.deadLettersAfter(ctx, evtid.ID{}, DeadLetter.Done)
		if err != nil {
			return err
		}
		groups, err := s.positions.Handled(ctx)
		if err != nil {
			return err
		}
		added, _, err := s.deadLettersAfter(ctx, newest, func(DeadLetter) bool { return false })
		n = removal.Needs{Groups: groups, DeadLetters: append(added, open...)}
		return err
	})
	return n, err
}

// deadLettersAfter lists the dead letters above an ID. newest is the highest ID, even if omit selects it.
func (s *Stream) deadLettersAfter(ctx context.Context, after evtid.ID, omit func(DeadLetter) bool) (letters []removal.DeadLetter, newest evtid.ID, err error) {
	if err := s.Dead().awaitNewest(ctx); err != nil { // a read may omit unarchived dead letters
		return nil, newest, err
	}
	for l, err := range s.Admin().DeadLetters(ctx) {
		if err != nil {
			return nil, newest, err
		}
		if !after.Less(l.ID) {
			break
		}
		newest = evtid.Later(newest, l.ID)
		if !omit(l) {
			key := evtlog.Record{Fields: l.Fields}.Key()
			letters = append(letters, removal.DeadLetter{ID: l.ID, Origin: l.Origin, Group: strings.Clone(l.Group), Key: strings.Clone(key)})
		}
	}
	return letters, newest, nil
}

// awaitNewest waits until the newest record in Redis is archived.
func (s *Stream) awaitNewest(ctx context.Context) error {
	newest, err := s.redis.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(newest) == 0 {
		return nil
	}
	return s.WaitArchived(ctx, newest[0].ID)
}
