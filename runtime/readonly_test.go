package runtime_test

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// A process that neither writes nor consumes reads and follows a stream from its
// first archived record on, and can neither append to it nor trim it.
func TestReadOnlyStream(t *testing.T) {
	t.Parallel()
	srv, arch, ids := wroteAndStopped(t, 20)
	reader := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true, Archive: arch}},
	})
	ctx := bounded(t)
	log := reader.Stream("q/s")
	var read []evtid.ID
	for rec, err := range log.Read(ctx, evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		read = append(read, rec.ID)
	}
	if !slices.Equal(read, ids) {
		t.Errorf("read %d of %d records", len(read), len(ids))
	}
	n := 0
	for _, err := range reader.Stream("q/s").Follow(ctx, evtid.ID{}) {
		if err != nil {
			t.Fatal(err)
		}
		if n++; n == 20 {
			break
		}
	}
	if n != 20 {
		t.Errorf("followed %d of 20 records", n)
	}
	before := srv.Do("XINFO", "STREAM", "emq:{q}:stream:s")
	_, errAppend := log.Append(ctx)
	_, errBatch := log.AppendBatch(ctx, [][]evtlog.Field{{}}...)
	_, errAnnounce := log.Announce(ctx, "e")
	for what, err := range map[string]error{
		"Append": errAppend, "AppendBatch": errBatch, "Announce": errAnnounce,
		"Resolve": log.Resolve(ctx, ids[0]), "Sweep": log.Sweep(ctx),
	} {
		if !errors.Is(err, evtlog.ErrReadOnlyStream) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if after := srv.Do("XINFO", "STREAM", "emq:{q}:stream:s"); after != before {
		t.Errorf("the stream was %s and is %s", before, after)
	}
	if w, err := log.Admin().Watermark(ctx); err != nil || w != ids[19] {
		t.Errorf("watermark %s, %v", w, err)
	}
	if s := log.Admin().Stats(); s != (publisher.Stats{}) {
		t.Errorf("it counts %+v", s)
	}
	if lags, err := reader.Stream(sq).Admin().Lags(ctx); err != nil || len(lags) != 0 {
		t.Errorf("lag %+v, %v", lags, err)
	}
	if !reader.Health().OK() {
		t.Errorf("health %+v", reader.Health())
	}
}

// A member of a group on a stream that is only read here gets what was trimmed from
// the stream's archive.
func TestReadOnlyStreamLendsItsArchive(t *testing.T) {
	t.Parallel()
	srv, arch, _ := wroteAndStopped(t, 20)
	var l recorder
	start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true, Archive: arch}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: l.handle,
		}},
	})
	wait.For(t, "all are handled", func() bool { return l.count() == 20 })
}

// drained ranges over a sequence and returns its error.
func drained[T any](seq iter.Seq2[T, error]) (err error) {
	for _, err = range seq {
		if err != nil {
			return err
		}
	}
	return err
}

// Whatever is asked of a runtime that was stopped, the reply says so.
func TestStoppedIsSaid(t *testing.T) {
	t.Parallel()
	rt, log, ids := archived(t, 3, func(context.Context, evtlog.Delivery) error { return nil })
	ctx := bounded(t)
	if err := rt.Stop(ctx); err != nil {
		t.Fatal(err)
	}
	_, errAppend := log.Append(ctx)
	_, errBatch := log.AppendBatch(ctx, [][]evtlog.Field{{}}...)
	_, errAnnounce := log.Announce(ctx, "e")
	_, errInfo := log.Admin().Info(ctx)
	_, errLag := rt.Stream(sq).Admin().Lags(ctx)
	_, errSeek := rt.Stream(sq).Group("g").PlanSeek(ctx, evtid.ID{})
	_, errSubscribe := rt.Subscribe(ctx, "q")
	_, errPublish := rt.Publish(ctx, "q", evtlog.Announcement{Event: "e", Job: job})
	for what, err := range map[string]error{
		"Append": errAppend, "AppendBatch": errBatch, "Announce": errAnnounce, "Info": errInfo,
		"Lag": errLag, "Seek": errSeek, "Subscribe": errSubscribe, "Publish": errPublish,
		"Resolve": log.Resolve(ctx, ids[0]), "Sweep": log.Sweep(ctx), "Drain": rt.Drain(ctx), "Pause": rt.Stream(sq).Group("g").Pause(ctx),
		"Read":   drained(log.Read(ctx, evtlog.Window{})),
		"Follow": drained(log.Follow(ctx, evtid.ID{})),
	} {
		if !errors.Is(err, evtlog.ErrStopped) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestResolveOfNothing(t *testing.T) {
	t.Parallel()
	_, log, _ := archived(t, 1, func(context.Context, evtlog.Delivery) error { return nil })
	var rejected *evtid.ParseError
	if err := log.Resolve(bounded(t), evtid.ID{}); !errors.As(err, &rejected) || !errors.Is(err, evtid.ErrMalformed) {
		t.Errorf("Resolve of the zero id: %v", err)
	}
}
