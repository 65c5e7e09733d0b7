package entity_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestEveryDirectAppendMustBeForced(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	forced := runtime.ForceAppend(t.Context())
	for _, log := range []runtime.Log{p.stream, p.stream.Key("ada")} {
		for _, send := range []func(context.Context, ...evtlog.Field) error{
			func(ctx context.Context, f ...evtlog.Field) error { return second(log.Append(ctx, f...)) },
			func(ctx context.Context, f ...evtlog.Field) error { return second(log.AppendBatch(ctx, f)) },
			func(ctx context.Context, f ...evtlog.Field) error { return second(log.Announce(ctx, "paid", f...)) },
			func(ctx context.Context, f ...evtlog.Field) error {
				_, _, err := log.AppendAtomic(ctx, evtlog.Precondition{}, f)
				return err
			},
		} {
			fields, err := eventTypes.Marshal(deposited{1})
			check(t, err)
			wantError(t, send(t.Context(), fields...), evtlog.ErrEntityStream)
			wantError(t, send(forced, append(fields, evtlog.F("seq", "9"))...), evtlog.ErrBadField)
			check(t, send(forced, fields...))
		}
	}
	p.wantBalance("ada", 4)
}

func TestADeadLetterOfAMarkedStreamCanBeRetried(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{}, config{})
	group := p.stream.Group("mail")
	var deliveries atomic.Int64
	evtlogtest.Consume(t, group, func(context.Context, evtlog.Delivery) error {
		delivery := deliveries.Add(1)
		if delivery == 1 {
			return evtlog.Dead("no address")
		}
		return nil
	}, runtime.ConsumerConfig{})
	p.do("ada", deposit(1))
	evtlogtest.Drain(t, p.rt)
	for letter, err := range group.DeadLetters(t.Context()) {
		check(t, err)
		check(t, group.Retry(t.Context(), letter))
	}
	wait.For(t, "the second delivery", func() bool { return deliveries.Load() >= 2 })
}

func waitForRejection(t *testing.T, stream *runtime.Stream) {
	t.Helper()
	wait.For(t, "the rejection of an append", func() bool {
		return errors.Is(second(stream.Append(wait.Context(t))), evtlog.ErrEntityStream)
	})
}

func TestAnOpenWriterNoticesTheMarkAndItsRemoval(t *testing.T) {
	t.Parallel()
	for name, cfg := range map[string]runtime.StreamConfig{"no archive": {}, "commit": {Archive: archivetest.NewMemory()}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := redistest.Start(t).URL()
			other := startRuntime(t, url, cfg).Stream(streamName)
			check(t, second(other.Append(wait.Context(t))))
			p := startProcess(t, url, cfg, config{})
			waitForRejection(t, other)

			if err := p.stream.Admin().UnmarkEntities(t.Context()); !errors.As(err, new(*evtlog.ConfigError)) {
				t.Errorf("removing the mark of running entities returns %v, want a ConfigError", err)
			}
			check(t, p.rt.Stop(wait.Context(t)))
			operator := startRuntime(t, url, runtime.StreamConfig{Archive: cfg.Archive, ReadOnly: true})
			check(t, operator.Stream(streamName).Admin().UnmarkEntities(wait.Context(t)))
			check(t, second(other.Append(wait.Context(t))))
		})
	}
}

func TestTheMarkSurvivesALossOfRedisAndOtherSettings(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), archivetest.NewMemory()
	check(t, startProcess(t, srv.URL(), runtime.StreamConfig{Archive: store}, config{}).rt.Stop(wait.Context(t)))
	srv.Do("FLUSHALL")
	operator := startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true}).Stream(streamName).Admin()
	check(t, operator.ChangeSettings(wait.Context(t), runtime.Settings{IdempotencyWindow: day}))
	srv.Do("FLUSHALL")
	writer := startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: store, IdempotencyWindow: day}).Stream(streamName)
	wantError(t, second(writer.Append(wait.Context(t))), evtlog.ErrEntityStream)
}

func TestTheMarkOfAProcessWithoutTheArchiveIsArchived(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), archivetest.NewMemory()
	archiving := startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(100)})
	check(t, archiving.Stream(streamName).Admin().Create(wait.Context(t)))
	check(t, startProcess(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true}, config{}).rt.Stop(wait.Context(t)))
	writer := startRuntime(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true}).Stream(streamName)
	check(t, archiving.Stop(wait.Context(t)))
	srv.Do("FLUSHALL")
	wantError(t, second(writer.Append(wait.Context(t))), evtlog.ErrEntityStream)
	reader := startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true}).Stream(streamName)
	if settings, err := reader.Admin().Settings(wait.Context(t)); !settings.Entities {
		t.Errorf("the settings are %+v, %v; want the entity mark", settings, err)
	}
}

func TestEntitiesWithoutAnArchiveReplaceALostMark(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	startProcess(t, srv.URL(), runtime.StreamConfig{}, config{})
	srv.Do("FLUSHALL")
	waitForRejection(t, startRuntime(t, srv.URL(), runtime.StreamConfig{}).Stream(streamName))
}
