package runtime

import (
	"context"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/retention"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/lossdetector"
	"github.com/evtlog/evtlog/internal/supervise"
)

// firstLetterPoll is the interval of the check whether another process has stored a letter.
const firstLetterPoll = time.Second

// deadStream holds the dead letters of a stream.
type deadStream struct {
	log   *Stream
	limit *retention.DeadLimit
	// used is closed once the stream has a letter. Most never have one, so their components wait
	// for it and send no commands.
	used     chan struct{}
	markUsed func()
}

// Dead returns the stream of the dead letters as plain records, to read, follow or consume. It has
// the archive of s, and closes with s. [Stream.DeadLetters] decodes its records.
func (s *Stream) Dead() *Stream { return s.dead().log }

func (s *Stream) newDeadStream() *deadStream {
	log := s.rt.newStream(s.ended, StreamConfig{Name: s.name.Dead(), ReadOnly: true, Archive: s.archive, Durability: Commit}, s.node)
	log.prefix = s.prefix + "dead/"
	d := &deadStream{log: log, used: make(chan struct{})}
	d.limit = &retention.DeadLimit{Source: s.redis, Dead: log.redis, HasArchive: s.archive != nil, Observer: s.rt.cfg.Observer}
	d.markUsed = sync.OnceFunc(func() { close(d.used) })
	return d
}

// startArchiver is for the processes that archive the source.
func (d *deadStream) startArchiver(ctx context.Context) error {
	a := d.log.archiver
	return d.log.start(ctx, d.onceUsed(d.limit.Spec(), true), d.onceUsed(a.Spec(), false), d.onceUsed(a.LateSpec(), false))
}

// startWriter is for the processes that store, retry or drop letters.
func (d *deadStream) startWriter(ctx context.Context) error {
	if err := d.log.startWriter(ctx); err != nil {
		return err
	}
	return d.log.start(ctx, d.onceUsed(d.limit.Spec(), true), d.onceUsed(lossdetector.Spec([]*lossdetector.Detector{d.log.losses}), false))
}

// onceUsed delays the work of a component until the stream has a letter. One of them polls for it.
func (d *deadStream) onceUsed(spec supervise.Spec, polls bool) supervise.Spec {
	run := spec.Run
	spec.Run = func(ctx context.Context, ready func()) error {
		ready()
		if polls {
			d.pollForLetter(ctx)
		}
		select {
		case <-d.used:
			return run(ctx, ready)
		case <-ctx.Done():
			return nil
		}
	}
	return spec
}

// pollForLetter returns once the stream is used or ctx ends. Other components report errors of
// Redis and of the archive.
func (d *deadStream) pollForLetter(ctx context.Context) {
	for end := d.log.End; ; {
		select {
		case <-ctx.Done():
			return
		case <-d.used:
			return
		case <-time.After(firstLetterPoll):
		}
		if last, err := end(ctx); !last.IsZero() {
			d.markUsed()
		} else if err == nil {
			end = d.log.redis.Last // the archive gets letters only through Redis
		}
	}
}

// append stores a dead letter, if there is room for it.
func (d *deadStream) append(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
	d.markUsed()
	if err := d.limit.Reserve(ctx, evtlog.Size(fields)); err != nil {
		return evtid.ID{}, err
	}
	return d.log.writer.Append(ctx, fields...)
}
