package adminapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/httpclient"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const orders evtlog.StreamName = "shop/orders"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// program mimics a program that has called embedded.Start, and holds a client for its admin socket.
type program struct {
	*API
	dir    datadir.Dir
	rt     *runtime.Runtime
	client *httpclient.Client
}

func startProgram(t *testing.T) program {
	t.Helper()
	ctx, dir, log := wait.Context(t), datadir.Dir(t.TempDir()), slog.New(slog.NewTextHandler(t.Output(), nil))
	d, err := datadir.Open(ctx, dir, datadir.Options{Logger: log})
	must(t, err)
	rt, err := d.Start(ctx, runtime.Config{Logger: log})
	must(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	api := New(Config{Runtime: rt, Redis: d.Redis(), Directory: d, Local: d.File(), Archive: d.Archive(), Bucket: d.Bucket(), Logger: log})
	api.ServeSocket()
	return program{API: api, dir: dir, rt: rt, client: httpclient.NewWithDialer("the program", dir.DialServer)}
}

func (p program) open(t *testing.T, cfg runtime.StreamConfig) *runtime.Stream {
	t.Helper()
	cfg.Name = orders
	stream, err := p.rt.Open(wait.Context(t), cfg)
	must(t, err)
	return stream
}

func (p program) appendAsOperator(t *testing.T) evtlog.ID {
	t.Helper()
	receipts, err := p.client.Stream(orders, "ada").AppendBatch(wait.Context(t), []evtlog.Field{evtlog.F("n", "1")})
	must(t, err)
	return receipts[0].ID
}

// sendSlow sends op, whose work is replaced by a call of work with the stream open. It returns once that call has begun.
func (p program) sendSlow(t *testing.T, op operation.Request, work func(context.Context) error) <-chan error {
	t.Helper()
	began, result := make(chan struct{}), make(chan error, 1)
	p.operations[operation.Name(op)] = func(io.Reader) (call, error) {
		return call{op, func(ctx context.Context, sys *operation.System) (any, error) {
			return nil, sys.Visit(ctx, orders, func(*runtime.Stream) error {
				close(began)
				return work(ctx)
			})
		}}, nil
	}
	ctx := wait.Context(t)
	go func() {
		_, err := p.client.Run(ctx, op, new(any))
		result <- err
	}()
	wait.Receive(t, "the start of the operation", began)
	return result
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Fatalf("got the error %v, want %q", err, text)
	}
}

func TestOpenInterruptsAChangeOfItsStream(t *testing.T) {
	t.Parallel()
	p := startProgram(t)
	var ended atomic.Bool
	result := p.sendSlow(t, operation.Erase{}, func(ctx context.Context) error {
		<-ctx.Done()
		ended.Store(true)
		return ctx.Err()
	})
	p.open(t, runtime.StreamConfig{})
	if !ended.Load() {
		t.Fatal("the program has opened the stream during an erasure")
	}
	interrupted := wait.Receive(t, "the reply", result)
	wantError(t, interrupted, "the server or program opened the stream")
	wantError(t, interrupted, "; run the command again")
}

func TestOpenDoesNotDisturbARead(t *testing.T) {
	t.Parallel()
	p := startProgram(t)
	reading, finish := context.WithCancel(t.Context())
	defer finish()
	result := p.sendSlow(t, operation.ListDeadLetters{}, func(ctx context.Context) error {
		<-reading.Done()
		return ctx.Err()
	})
	_, err := p.open(t, runtime.StreamConfig{}).Append(wait.Context(t), evtlog.F("n", "1"))
	must(t, err)
	finish()
	must(t, wait.Receive(t, "the reply", result))
}

// wantOpenWaits uses a cancelled context, with which Open reports what it would have waited for.
func (p program) wantOpenWaits(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := p.rt.Open(ctx, runtime.StreamConfig{Name: orders})
	wantError(t, err, "a command is changing it")
}

func TestOpenWaitsForADeletionOrAnAppend(t *testing.T) {
	t.Parallel()
	p := startProgram(t)
	must(t, p.withStream(wait.Context(t), orders, true, func(*runtime.Stream) { p.wantOpenWaits(t) }))

	deleting, finish := context.WithCancel(t.Context())
	defer finish()
	result := p.sendSlow(t, operation.DeleteStream{}, func(ctx context.Context) error {
		<-deleting.Done()
		return ctx.Err()
	})
	p.wantOpenWaits(t)
	finish()
	p.open(t, runtime.StreamConfig{})
	must(t, wait.Receive(t, "the reply", result))
}

// With Strict, the program's append would fail if a temporary writer overtook it.
func TestProgramOpensAStreamWhileOperatorsAppend(t *testing.T) {
	t.Parallel()
	const operators = 6
	ctx, p := wait.Context(t), startProgram(t)
	results := make(chan error, operators)
	for range operators {
		go func() {
			_, err := p.client.Stream(orders, "").AppendBatch(ctx, []evtlog.Field{evtlog.F("n", "1")})
			results <- err
		}()
	}
	must(t, wait.Receive(t, "the first append", results))
	stream := p.open(t, runtime.StreamConfig{Strict: true, Retention: evtlog.Keep{Last: 2, Exact: true}})
	_, err := stream.Append(ctx, evtlog.F("n", "2"))
	must(t, err)
	for range operators - 1 {
		must(t, wait.Receive(t, "an append", results))
	}
	must(t, stream.ArchiveAndTrim(ctx))
	info, err := stream.Admin().Info(ctx)
	must(t, err)
	page, err := runtime.ReadPage(ctx, stream, evtlog.ID{})
	must(t, err)
	if len(page.Records) != operators+1 || info.Length != 2 {
		t.Errorf("%d records, of which %d are in Redis; want %d and 2", len(page.Records), info.Length, operators+1)
	}
}

// An upload by a temporary writer would create a small object for each append.
func TestTemporaryWriterDoesNotUpload(t *testing.T) {
	t.Parallel()
	ctx, p := wait.Context(t), startProgram(t)
	for range 3 {
		record := []evtlog.Field{evtlog.F("n", "1")}
		_, err := p.client.Stream(orders, "").AppendBatch(ctx, record, record)
		must(t, err)
	}
	uploaded, err := p.cfg.Directory.Archive().Uploaded(ctx, orders)
	must(t, err)
	if !uploaded.IsZero() {
		t.Error("the command has uploaded records")
	}
}

func TestAppendToAStreamThatTheProgramOnlyConsumes(t *testing.T) {
	t.Parallel()
	p := startProgram(t)
	delivered := make(chan evtlog.ID, 10)
	_, err := p.open(t, runtime.StreamConfig{ReadOnly: true}).Group("mail").Consume(wait.Context(t), func(_ context.Context, d evtlog.Delivery) error {
		delivered <- d.ID
		return nil
	}, runtime.ConsumerConfig{})
	must(t, err)
	for range 2 {
		want := p.appendAsOperator(t)
		if got := wait.Receive(t, "the delivery", delivered); got != want {
			t.Errorf("the consumer got %s, want %s", got, want)
		}
	}
}

func TestStopEndsOperationsBeforeTheRuntime(t *testing.T) {
	t.Parallel()
	p := startProgram(t)
	usable := make(chan error, 1)
	result := p.sendSlow(t, operation.DeleteStream{}, func(ctx context.Context) error {
		<-ctx.Done()
		_, err := p.rt.Open(context.WithoutCancel(ctx), runtime.StreamConfig{Name: "shop/other"})
		usable <- err
		return ctx.Err()
	})
	must(t, p.rt.Stop(wait.Context(t)))
	if len(usable) == 0 {
		t.Fatal("the operation has outlived the runtime")
	}
	must(t, <-usable)
	wantError(t, wait.Receive(t, "the reply", result), "the command")
	if err := p.dir.ProbeServer(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the socket was not removed: %v", err)
	}
}

func TestStopDisconnectsAStalledClient(t *testing.T) {
	t.Parallel()
	ctx, p := wait.Context(t), startProgram(t)
	conn, err := p.dir.DialServer(ctx)
	must(t, err)
	defer conn.Close()
	fmt.Fprint(conn, "POST /shop/orders HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n")
	_, err = conn.Read(make([]byte, 100)) // the handler now waits for the body
	must(t, err)
	p.open(t, runtime.StreamConfig{})
	must(t, p.rt.Stop(ctx))
	if rest, _ := io.ReadAll(conn); len(rest) > 0 {
		t.Errorf("the request ran until its own timeout: %s", rest)
	}
}

func TestBackupContinuesAfterTheErasureOfTheNewestRecord(t *testing.T) {
	t.Parallel()
	ctx, p := wait.Context(t), startProgram(t)
	stream, file := p.open(t, runtime.StreamConfig{}), filestore.Of(p.cfg.Directory.File())
	p.appendAsOperator(t)
	ends, unknown := p.findEnds(ctx, file, operation.Remove)
	if len(ends) != 1 {
		t.Fatal(ends, unknown)
	}
	_, err := stream.Erase(ctx, "ada")
	must(t, err)
	must(t, p.flushStream(ctx, file, ends[0]))
	must(t, ends[0].checkArchived(ctx, file))
}
