package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// startProgram starts an embedded program in this process. The URL "" means the in-process Redis.
func startProgram(t *testing.T, dir, redisURL string) *runtime.Runtime {
	t.Helper()
	rt, err := embedded.Start(wait.Context(t), dir, runtime.Config{Redis: runtime.Redis{URL: redisURL}, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	noError(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt
}

func openOrders(t *testing.T, rt *runtime.Runtime) *runtime.Stream {
	t.Helper()
	stream, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: "shop/orders"})
	noError(t, err)
	return stream
}

// startShopProgram is startShop for an embedded program.
func startShopProgram(t *testing.T, redisURL string) (*shop, *runtime.Runtime) {
	t.Helper()
	s := &shop{dir: t.TempDir()}
	worker := httptest.NewServer(http.HandlerFunc(s.work))
	t.Cleanup(worker.Close)
	rt := startProgram(t, s.dir, redisURL)
	stream := openOrders(t, rt)
	for group, cfg := range map[string]runtime.ConsumerConfig{"mail": {Ordered: true, MaxDeliveries: -1}, "audit": {MaxDeliveries: 1}} {
		push, err := httplog.Push(worker.URL+"/"+group, "")
		noError(t, err)
		_, err = stream.Group(group).Consume(wait.Context(t), push, cfg)
		noError(t, err)
	}
	s.fill(t)
	return s, rt
}

func TestEveryCommandThroughEmbeddedProgram(t *testing.T) {
	t.Parallel()
	for name, url := range map[string]string{"in-process Redis": "", "own Redis": redistest.Start(t, "--appendonly", "yes").URL()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, rt := startShopProgram(t, url)
			for _, c := range s.steps(t) {
				if c.command == "serve" && url != "" {
					c.args += " --redis=" + url
				}
				if c.command == "stream delete" {
					c.kind, c.want = rejected, "the running program has open"
				}
				c.check(t, "--data", s.dir)
			}
			wait.For(t, "the delivery of the last append", func() bool { return s.hasMailed(7) })
			wantExit(t, exitUsage, "has open", "", "stream", "delete", "shop/orders.dead", "--yes", "--data", s.dir)
			noError(t, rt.Stream("shop/orders").Close(wait.Context(t)))
			wantExit(t, exitOK, "deleted", "", "stream", "delete", "shop/orders", "--yes", "--data", s.dir)
			wantExit(t, exitOK, "EVT", "0", "append", "shop/orders", "--data", s.dir)
			wantNumbers(t, 1, "--data", s.dir)
		})
	}
}

func TestChangesThroughTheSocketSurviveACleanStop(t *testing.T) {
	t.Parallel()
	for _, owner := range []string{"program", "server"} {
		for _, opened := range []evtlog.StreamName{"shop/orders", "shop/other"} {
			t.Run(fmt.Sprint(owner, " with ", opened), func(t *testing.T) {
				t.Parallel()
				s, rt := startShopProgram(t, "")
				letters := s.deadLetters(t)
				noError(t, rt.Stop(wait.Context(t)))
				stop := startOwner(t, owner, s.dir, opened, t.Output())
				for _, c := range []step{
					{"tail", "shop/orders --from 1h", s.records[0], reads},
					{"replay", "shop/orders.dead", "account is frozen", reads},
					{"replay", "shop/misspelt", "not found", rejected},
					{"append", "shop/orders", "EVT", appends},
					{"erase", "shop/orders order-1 --yes", "erased  1 record,", needsAdmin},
					{"group pause", "shop/orders mail", "", needsAdmin},
					{"group seek", "shop/orders mail --to end --yes", "", needsAdmin},
					{"dead drop", "shop/orders --yes --id " + letters[0].ID.String(), "dropped", needsAdmin},
					{"dead retry", "shop/orders --yes", "retried", needsAdmin},
				} {
					c.check(t, "--data", s.dir)
				}
				noError(t, stop(wait.Context(t)))

				if out := wantExit(t, exitOK, `"data":7`, "", "replay", "shop/orders", "--data", s.dir); strings.Count(out, "\n") != 4 {
					t.Errorf("after one append and one erasure, the stream contains %s", out)
				}
				wantExit(t, exitOK, "mail (paused)", "", "group", "list", "shop/orders", "--data", s.dir)
				var groups []groupView
				decode(t, &groups, "group", "list", "shop/orders", "--data", s.dir)
				if audit, mail := groups[0].Lag.Records, groups[1].Lag.Records; audit != 2 || mail != 0 {
					t.Errorf("audit lags by %d and mail by %d; want the new and the retried record, and nothing", audit, mail)
				}
				if open := s.deadLetters(t); len(open) > 0 {
					t.Errorf("dead letters are open again: %v", open)
				}
			})
		}
	}
}

// rarely is a durability with which no append of these tests causes archiving.
var rarely = runtime.Batch(1000)

// startOwner starts a "program" or a "server" in this process, with one open stream.
func startOwner(t *testing.T, owner, dir string, stream evtlog.StreamName, log io.Writer) (stop func(context.Context) error) {
	t.Helper()
	ctx, logger := wait.Context(t), slog.New(slog.NewTextHandler(log, nil))
	if owner == "program" {
		rt, err := embedded.Start(ctx, dir, runtime.Config{Logger: logger})
		noError(t, err)
		t.Cleanup(func() { _ = rt.Stop(context.Background()) })
		_, err = rt.Open(ctx, runtime.StreamConfig{Name: stream, Durability: rarely})
		noError(t, err)
		return rt.Stop
	}
	cfg, err := server.Load("", func(string) (string, bool) { return "", false })
	noError(t, err)
	cfg.Redis.URL = ""
	cfg.Data, cfg.HTTP.Listen, cfg.Health.Listen = datadir.Dir(dir), "127.0.0.1:0", "off"
	cfg.Streams = []server.Stream{{Name: stream, Durability: server.Durability(rarely)}}
	s, err := server.Start(ctx, cfg, logger)
	noError(t, err)
	t.Cleanup(func() { _ = s.Stop(context.Background()) })
	return s.Stop
}

// runBatchProgram is an embedded program that opens shop/batch, prints a line, and waits to be killed.
func runBatchProgram(dir string) {
	rt, err := embedded.Start(context.Background(), dir, runtime.Config{})
	if err != nil {
		panic(err)
	}
	if _, err := rt.Open(context.Background(), runtime.StreamConfig{Name: "shop/batch", Durability: rarely}); err != nil {
		panic(err)
	}
	fmt.Println("ready")
	<-rt.Done()
}

func TestAppendsThroughTheSocketSurviveAKill(t *testing.T) {
	t.Parallel()
	for owner, start := range map[string]func(*testing.T, string) *exec.Cmd{
		"server": func(t *testing.T, dir string) *exec.Cmd {
			return serveData(t, dir, []string{`EVTLOG_STREAMS=[{name: shop/batch, durability: "batch:1000"}]`}).Cmd
		},
		"program": func(t *testing.T, dir string) *exec.Cmd {
			cmd := exec.CommandContext(wait.Lifetime(t), os.Args[0], "program", dir)
			out, err := cmd.StdoutPipe()
			noError(t, err)
			noError(t, cmd.Start())
			_, err = bufio.NewReader(out).ReadString('\n')
			noError(t, err)
			return cmd
		},
	} {
		t.Run(owner, func(t *testing.T) {
			t.Parallel()
			dir, receipts := t.TempDir(), map[string]string{}
			cmd := start(t, dir)
			for _, stream := range []string{"shop/unopened", "shop/batch"} {
				receipts[stream] = wantExit(t, exitOK, "EVT", "1\n2\n", "append", stream, "--data", dir)
			}
			noError(t, cmd.Process.Kill())
			_ = cmd.Wait()
			for stream, ids := range receipts {
				wantExit(t, exitOK, ids, "", "replay", stream, "-o", "id", "--data", dir)
			}
		})
	}
}

func TestSocketObeysTheServersConfiguration(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	serveData(t, dir, []string{`EVTLOG_STREAMS=[{name: hr/pay, read_only: true}, {name: "old/*", read_only: true}, {name: "new/*"}]`, "EVTLOG_MAX_STREAMS=1"})
	wantExit(t, exitFailed, "stream is read-only", "1", "append", "hr/pay", "--data", dir)
	wantExit(t, exitNotFound, "read_only", "1", "append", "old/a", "--data", dir)
	wantExit(t, exitOK, "EVT", "1", "append", "new/a", "--data", dir)
	wantExit(t, exitUsage, "max_streams", "1", "append", "new/b", "--data", dir)
}

func TestEraseReachesTheEntitiesOfAProgram(t *testing.T) {
	t.Parallel()
	type order struct{ Total int }
	ctx, dir := wait.Context(t), t.TempDir()
	orders, err := entity.Start(ctx, openOrders(t, startProgram(t, dir, "")), entity.Config[order, order]{Apply: func(sum *order, e order) { sum.Total += e.Total }})
	noError(t, err)
	_, err = orders.Do(ctx, "ada", func(order) ([]order, error) { return []order{{Total: 7}}, nil })
	noError(t, err)
	wantExit(t, exitOK, "erased  1 record,", "", "erase", "shop/orders", "ada", "--yes", "--data", dir)
	_, err = orders.Do(ctx, "ada", func(state order) ([]order, error) {
		if state.Total != 0 {
			t.Errorf("a command sees the erased state %v", state)
		}
		return nil, nil
	})
	noError(t, err)
}

func TestReplayOutputIsSameThroughAdminSocket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	rt := startProgram(t, dir, "")
	moreThanAPage := strings.Repeat("1\n", 1002)
	ids := strings.Fields(wantExit(t, exitOK, "", moreThanAPage, "append", "shop/orders", "--data", dir))
	wantExit(t, exitOK, "", `{"a":"<é>"}`, "append", "shop/orders", "--key", "ada\xff", "--data", dir)
	replay := func(flags string) string {
		return wantExit(t, exitOK, "", "", append([]string{"replay", "shop/orders", "--data", dir}, strings.Fields(flags)...)...)
	}
	beside := map[string]string{}
	for _, flags := range []string{
		"", "--reverse", "--reverse --limit 1001", "--key ada\xff", "--reverse --key ada\xff",
		"--reverse --from " + ids[1] + " --to " + ids[2], "--reverse --to 2000-01-01T00:00:00Z", "--reverse --from 2099-01-01T00:00:00Z",
	} {
		beside[flags] = replay(flags)
	}
	wantExit(t, exitNotFound, "not found", "", "replay", "shop/misspelt", "--reverse", "--data", dir)
	noError(t, rt.Stop(wait.Context(t)))
	for flags, got := range beside {
		if want := replay(flags); got != want {
			t.Errorf("replay %q printed %d bytes, want %d: %.200s", flags, len(got), len(want), got)
		}
	}
}

// An entry that cannot be removed takes the socket's place, which fails like a file system without sockets.
func TestOwnerRunsWithoutItsSocket(t *testing.T) {
	t.Parallel()
	for _, owner := range []string{"program", "server"} {
		t.Run(owner, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			noError(t, os.MkdirAll(filepath.Join(dir, "server", "server.sock", "obstacle"), 0o700))
			appendAndUpload(t, dir, 0, 2)
			var log strings.Builder
			stop := startOwner(t, owner, dir, "shop/orders", &log)
			wantExit(t, exitUnavailable, `search that process's log for "admin socket"`, "2", "append", "shop/orders", "--data", dir)
			noError(t, stop(wait.Context(t)))
			if text := log.String(); !strings.Contains(text, "cannot create the admin socket") || !strings.Contains(text, "server.sock") {
				t.Errorf("the log does not explain the missing socket: %s", text)
			}
			wantNumbers(t, 2, "--data", dir)
		})
	}
}

func TestDataDirectoryWithItsBucketInS3(t *testing.T) {
	t.Parallel()
	ctx, dir, remote := wait.Context(t), t.TempDir(), s3test.Start()
	t.Cleanup(remote.Close)
	cfg := runtime.Config{Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
	d, err := datadir.Open(ctx, datadir.Dir(dir), datadir.Options{Purpose: datadir.Serve, History: bucketConfig(remote.URL)})
	noError(t, err)
	rt, err := d.Start(ctx, cfg)
	noError(t, err)
	noError(t, rt.Stop(ctx))

	if _, err := embedded.Start(ctx, dir, cfg); err == nil || !strings.Contains(err.Error(), "S3: s3.Open") {
		t.Fatalf("a program without S3 got %v, want the line to add", err)
	}
	cfg.S3 = s3.Open
	rt, err = embedded.Start(ctx, dir, cfg)
	noError(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	orders := openOrders(t, rt)
	_, err = orders.Append(ctx, evtlog.F(evtlog.DataField, "0"))
	noError(t, err)
	noError(t, orders.Admin().Archive().(*history.Archive).Upload(ctx, orders.Name()))

	o := operator{t, []string{"--data", dir}}
	backUpAndCheck := func() {
		o.run("backup --to "+filepath.Join(t.TempDir(), "backup"), true, "")
		if _, out, _ := cli(t, "", "doctor", "--data", dir); !strings.Contains(out, "s3://") || strings.Contains(out, "s3.Open") {
			t.Errorf("doctor has not checked the bucket: %s", out)
		}
	}
	backUpAndCheck() // through the program's admin socket
	noError(t, rt.Stop(ctx))
	backUpAndCheck()
	for _, line := range []string{"archive verify", "archive repair --yes", "archive compact --yes"} {
		o.run(line, true, "")
	}
	restored := t.TempDir()
	wantExit(t, exitOK, "", "", "restore", "--from", dir, "--data", restored, "--yes")
	wantNumbers(t, 1, "--data", restored)
}
