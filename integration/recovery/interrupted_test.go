package recovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/archive/archivefile"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/signals"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// childVariable makes the test binary run recoverAndDie.
const childVariable = "EVTLOG_RECOVER_AND_DIE"

func TestMain(m *testing.M) {
	if os.Getenv(childVariable) == "" {
		goleak.VerifyTestMain(m)
	}
	if err := recoverAndDie(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

// recoverAndDie recovers the stream, and kills its own process just before it would send script
// number lastScript. Every write of a recovery is a script.
func recoverAndDie(url, path, lastScript string) error {
	ctx := context.Background()
	store, err := archivefile.Open(path)
	if err != nil {
		return err
	}
	var scripts atomic.Int64
	redis := intercepted(url, func(request []byte) {
		if !bytes.Contains(request, []byte("EVALSHA")) {
			return
		}
		number := scripts.Add(1)
		if fmt.Sprint(number) == lastScript {
			signals.KillSelf()
		}
	})
	rt, err := runtime.Start(ctx, runtime.Config{Redis: redis})
	if err != nil {
		return err
	}
	s, err := rt.Open(ctx, runtime.StreamConfig{Name: payments, Archive: store, ReadOnly: true})
	if err != nil {
		return err
	}
	_, err = s.Last(ctx)
	return err
}

func openFile(t *testing.T, path string) *archivefile.File {
	t.Helper()
	file, err := archivefile.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		file, err = archivefile.Create(path)
	}
	check(t, err)
	t.Cleanup(func() { file.Close() })
	return file
}

// diverge leaves a Redis that needs every step of a recovery. The archive contains a payment that Redis
// has lost, and Redis contains its retry, which a group has read. The result is the archived payment.
func diverge(t *testing.T, server *redistest.Server, path string) evtlog.ID {
	file := openFile(t, path)
	defer file.Close()
	store := &lateArchive{Archive: file}
	store.slow.Store(true)
	p := start(t, server.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
	check(t, p.consume().Stop(wait.Context(t)))
	p.payOnlyInRedis("payment")
	store.awaitDelayed(t)
	server.Do("FLUSHALL")
	p.payOnlyInRedis("payment")
	p.stop()
	server.Do("XGROUP", "SETID", payments.Key(), "credit", "$")
	server.Do("HSET", redislog.EpochKey(payments), "server", "before a restart")
	return store.deliver(t)
}

func TestProcessIsKilledAtEachStep(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	killsByPhase := map[string]int{}
	for script, finished := 1, false; !finished && !t.Failed(); script++ {
		t.Run(fmt.Sprint("script ", script), func(t *testing.T) {
			server.Do("FLUSHALL")
			path := filepath.Join(t.TempDir(), "archive.db")
			payment := diverge(t, server, path)

			child := exec.CommandContext(wait.Context(t), os.Args[0], server.URL(), path, fmt.Sprint(script))
			child.Env = append(os.Environ(), childVariable+"=1")
			output, err := child.CombinedOutput()
			finished = err == nil
			if !finished && child.ProcessState.Exited() {
				t.Fatalf("%v: %s", err, output)
			}
			phase := server.List("HMGET", redislog.EpochKey(payments), "phase")[0]
			killsByPhase[phase]++
			if killsByPhase[phase] > 1 { // it is enough to wait for the dead process's lease once in each phase
				server.Do("DEL", redislog.LeaseKey(payments, "recovery"))
			}

			p := start(t, server.URL(), runtime.StreamConfig{Archive: openFile(t, path), Durability: runtime.Commit})
			p.consume()
			p.pay("payment")
			next := p.pay("next")
			p.expectLog(payment, next)
			p.expectHandled(payment, next)
		})
	}
	stepsAfterDiverge := len(recovery.Plan(redislog.Diverged, false)) - 1
	if killsByPhase["checking"] == 0 || killsByPhase["diverged"] < stepsAfterDiverge {
		t.Errorf("the kills did not reach every step: %v", killsByPhase)
	}
}

// Redis is flushed before each request of an erasure in turn. A group has the erased record pending, so
// the recovery copies that record from the archive back to Redis.
func TestRedisIsFlushedAtEachStepOfAnErasure(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	for step, finished := int64(1), false; !finished && !t.Failed(); step++ {
		t.Run(fmt.Sprint("request ", step), func(t *testing.T) {
			server.Do("FLUSHALL")
			store, err := history.New(evtlogtest.NewArchive(), history.Config{Bucket: t.TempDir()})
			check(t, err)
			p := start(t, server.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
			check(t, p.consume().Stop(wait.Context(t)))
			before := p.pay("before")
			p.pay("ada")
			after := p.pay("after")
			server.Do("XREADGROUP", "GROUP", "credit", "c", "STREAMS", payments.Key(), ">")
			check(t, p.ArchiveAndTrim(wait.Context(t)))

			var requestsLeft atomic.Int64
			eraser := startRuntime(t, intercepted(server.URL(), func([]byte) {
				left := requestsLeft.Add(-1)
				if left == 0 {
					server.Do("FLUSHALL")
					p.Last(t.Context()) // the other process recovers the stream
				}
			}))
			check(t, eraser.open(runtime.StreamConfig{Archive: store, ReadOnly: true}))
			requestsLeft.Store(step)
			if _, err := eraser.Erase(wait.Context(t), "ada"); err != nil {
				_, err = eraser.Erase(wait.Context(t), "ada") // as the documentation of Erase instructs
				check(t, err)
			}
			finished = requestsLeft.Swap(0) > 0

			p.consume()
			p.expectLog(before, after)
			p.expectHandled(before, after)
		})
	}
}
