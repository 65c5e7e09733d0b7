package follow

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func followable(t *testing.T, s *streamtest.Stream) *Log {
	hub := NewHub(t.Context(), s.Client, new(staleness.Source))
	t.Cleanup(hub.Wait)
	return &Log{Hub: hub, Redis: s.Redis, Reader: s.Reader, Archive: s.Archive, Open: t.Context()}
}

func TestFollowerAheadOfTheBufferReadsTheLogOnlyAfterAResetOrFailure(t *testing.T) {
	t.Parallel()
	log := streamtest.Committed(t, redistest.Start(t))
	live := newBuffer(new(bufferBudget))
	first := log.Append()
	live.reset(first)
	f := &follower{log: followable(t, log), live: live, receiver: pageReceiver(func(logreader.Page, error) bool { return true })}
	wantRead := func(when string, want bool) {
		t.Helper()
		id := log.Append()
		if _, err := f.advance(t.Context(), live.viewAfter(f.position())); err != nil {
			t.Fatal(err)
		}
		if got := f.cursor == id; got != want {
			t.Errorf("%s: read the log = %t, want %t", when, got, want)
		}
	}
	wantRead("behind the buffer", true)
	wantRead("ahead of the buffer", false)
	live.reset(first)
	wantRead("after a reset", true)
	live.fail(evtlog.ErrUnavailable)
	wantRead("after a failure", true)
}

// After a failover, the new primary lacks the last two of five records and stores a new record
// whose ID lies between theirs. The follower must receive one BeyondEndError and then the new
// record.
func TestFollowAfterAFailover(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--enable-debug-command", "yes")
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	log := followable(t, streamtest.RedisOnly(t, srv))
	write := func(ids ...evtid.ID) {
		for _, id := range ids {
			srv.Do("XADD", streamtest.Name.Key(), id.Entry(), "id", id.String())
		}
	}
	ids := make([]evtid.ID, 6)
	for i := range ids {
		id, err := evtid.FromSnowflake(uint64(i+1) << 30)
		if err != nil {
			t.Fatal(err)
		}
		ids[i] = id
	}
	lost, appended := []evtid.ID{ids[3], ids[5]}, ids[4]
	write(ids[0])
	var got []evtid.ID
	beyond := 0
	for rec, err := range log.Records(ctx, "", evtid.ID{}) {
		switch {
		case errors.As(err, new(*evtlog.BeyondEndError)):
			beyond++
			continue
		case errors.Is(err, evtlog.ErrUnavailable):
			continue
		case err != nil:
			t.Fatal(err)
		}
		got = append(got, rec.ID)
		if len(got) == 6 {
			break
		}
		switch len(got) {
		case 1:
			live, leave := log.Hub.join(log.Redis)
			wait.For(t, "the live reader", func() bool { return live.viewAfter(ids[0]).running })
			leave()
			write(append(ids[1:3:3], lost...)...)
		case 5:
			srv.Do("XDEL", streamtest.Name.Key(), lost[0].Entry(), lost[1].Entry())
			srv.Do("EVAL", `local all = redis.call('XRANGE', KEYS[1], '-', '+')
				redis.call('DEL', KEYS[1])
				for _, e in ipairs(all) do redis.call('XADD', KEYS[1], e[1], unpack(e[2])) end
				redis.call('XADD', KEYS[1], ARGV[1], 'id', ARGV[2])`, "1", streamtest.Name.Key(), appended.Entry(), appended.String())
			srv.Do("DEBUG", "CHANGE-REPL-ID") // makes Redis look like a different server
			srv.Do("CLIENT", "KILL", "TYPE", "normal")
		}
	}
	want := append(append(ids[:3:3], lost...), appended)
	if beyond != 1 || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v after %d errors, want %v after 1", got, beyond, want)
	}
}
