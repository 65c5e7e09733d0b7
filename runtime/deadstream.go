package runtime

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/retention"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/monitor"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// deadStream is the dead-letter stream of a stream. Most streams never have a dead letter, so its
// actors sleep after their first cycle.
type deadStream struct {
	log     *Stream
	limit   *retention.DeadLimit
	monitor supervise.Spec
	// writerArchives is true if whoever stores a dead letter must also archive it. That is so in a data directory,
	// whose archive no other process has, and for nested dead letters, for which opening a stream starts no archiver.
	writerArchives bool
}

// Dead returns the stream's dead-letter stream, which you can read, follow and consume like any
// read-only stream. It uses the same archive as s and closes with s. Use [Admin.DeadLetters] to
// list its records in decoded form.
func (s *Stream) Dead() *Stream { return s.dead().log }

func (s *Stream) newDeadStream() *deadStream {
	// The actors of s expire the dead letters. Expire is copied only so that Consume can validate a
	// group's delay.
	cfg := StreamConfig{Name: s.name.Dead(), ReadOnly: true, Archive: s.archive, Durability: Commit, Expire: s.cfg.Expire}
	log := s.rt.newStream(s.ended, cfg, s.node, s)
	return &deadStream{
		log:     log,
		limit:   &retention.DeadLimit{Source: s.redis, Dead: log.redis, HasArchive: s.archive != nil, Observer: s.rt.cfg.Observer},
		monitor: (&monitor.Monitor{Log: log.redis, Tracker: &log.activity, Source: &s.activity, Prune: true}).Init().Spec(),

		writerArchives: s.archive != nil && (s.rt.host != nil || s.role == deadLetterRole),
	}
}

// start starts the given actors, and those that every user of the dead-letter stream needs.
func (d *deadStream) start(ctx context.Context, specs ...supervise.Spec) error {
	tracker := &d.log.activity
	return d.log.actors.Start(ctx, append(specs, d.monitor, tracker.AsleepIfEmpty(d.limit.Spec(tracker)))...)
}

// startWriter starts the actors that are needed to store, retry or drop dead letters.
func (d *deadStream) startWriter(ctx context.Context) error {
	if err := d.log.name.Check(); err != nil { // each level of nesting makes the name longer
		return fmt.Errorf("cannot archive or erase the dead letters: %w", err)
	}
	if err := d.log.startWriter(ctx); err != nil {
		return err
	}
	specs := []supervise.Spec{d.log.losses.Spec(&d.log.activity)}
	if d.writerArchives {
		specs = append(specs, d.log.archiver.Spec())
	}
	return d.start(ctx, specs...)
}

// append stores a dead letter, if there is room for it.
func (d *deadStream) append(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
	if err := d.limit.Reserve(ctx, evtlog.Size(fields)); err != nil {
		return evtid.ID{}, err
	}
	if budget := d.log.rt.memory; budget != nil {
		defer budget.Count(evtlog.Size(fields))
	}
	return d.log.writer.Append(ctx, fields...)
}
