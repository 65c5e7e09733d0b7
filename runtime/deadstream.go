package runtime

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/retention"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/lossdetector"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// firstLetterPoll is the interval of the check whether another process has stored a letter.
const firstLetterPoll = time.Second

// deadStream is the dead stream of a stream that this runtime consumes or has the archive of.
type deadStream struct {
	log *Log
	// limit is nil if the dead stream is declared with a Retention.
	limit *retention.DeadLimit
	// used is closed once the stream has a letter. Most never have one, so their components wait
	// for it and send no commands.
	used     chan struct{}
	markUsed func()
}

// stream returns the declaration of a stream. An undeclared one is ReadOnly, without an archive.
func (p plan) stream(name evtlog.StreamName) Stream {
	if i := slices.IndexFunc(p.Streams, func(s Stream) bool { return s.Name == name }); i >= 0 {
		return p.Streams[i]
	}
	return Stream{Name: name, ReadOnly: true}
}

func (p plan) consumes(name evtlog.StreamName) bool {
	return slices.ContainsFunc(p.consumers, func(c consumerPlan) bool { return c.Stream == name })
}

// archivesSourceOf reports whether name is the dead stream of a stream that this runtime archives.
func (p plan) archivesSourceOf(name evtlog.StreamName) bool {
	return slices.ContainsFunc(p.Streams, func(s Stream) bool { return s.Name.Dead() == name && s.Archive != nil && !s.ReadOnly })
}

// shareArchives gives each declared dead stream that has no archive that of its source.
func (p *plan) shareArchives() {
	p.Streams = slices.Clone(p.Streams)
	for _, source := range p.Streams {
		for i, s := range p.Streams {
			if s.Name == source.Name.Dead() && s.Archive == nil && (s.ReadOnly || !source.ReadOnly) {
				p.Streams[i].Archive = source.Archive
			}
		}
	}
}

// deadSources returns the streams for which this runtime has a deadStream.
func (p plan) deadSources() (names []evtlog.StreamName) {
	for _, s := range p.Streams {
		if s.Archive != nil {
			names = append(names, s.Name)
		}
	}
	for _, c := range p.consumers {
		names = append(names, c.Stream)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// addDeadStream adds the dead stream of source, and returns the components that it needs beside
// those of a declaration. It is archived by the processes that archive source.
func (rt *Runtime) addDeadStream(p plan, source Stream, number *redislog.WriterNumber) (writers, trimmers []supervise.Spec) {
	name, consumed := source.Name.Dead(), p.consumes(source.Name)
	d := &deadStream{log: rt.logs[name], used: make(chan struct{})}
	d.markUsed = sync.OnceFunc(func() { close(d.used) })
	rt.dead[name] = d
	if d.log == nil {
		s := Stream{Name: name, Archive: source.Archive, ReadOnly: source.ReadOnly, Durability: Commit}
		d.log = rt.newHandle(p, s)
		var committed func()
		trimmers, committed = d.log.trimmer(p, s)
		if consumed {
			d.log.addWriter(p, s, number, committed)
			writers = append(writers, under("dead/"+name.String(), d.log.writer.Spec()))
			trimmers = append(trimmers, lossdetector.Spec([]*lossdetector.Detector{d.log.losses}))
		}
	}
	if p.stream(name).Retention.All() && (consumed || !source.ReadOnly) {
		d.limit = &retention.DeadLimit{Source: rt.client.Log(source.Name), Dead: d.log.redis, HasArchive: d.log.HasArchive(), Observer: p.Observer}
		trimmers = append(trimmers, d.limit.Spec())
	}
	for i, spec := range trimmers {
		trimmers[i] = under("dead/"+name.String(), d.onceUsed(spec, i == 0))
	}
	return writers, trimmers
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
	if d.limit != nil {
		if err := d.limit.Reserve(ctx, evtlog.Size(fields)); err != nil {
			return evtid.ID{}, err
		}
	}
	return d.log.Append(ctx, fields...)
}
