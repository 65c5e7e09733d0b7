// Command lategroup shows a consumer that needs Redis only. One process writes a stream,
// archives it in a local file and keeps 100 records in Redis. The consumer is another
// process, which cannot open that file. It is down while 5,000 records come, and then
// handles all of them, in order.
//
//	go run ./examples/lategroup -o json
//	go run ./examples/lategroup -o json --plain
//
// With --plain the consumer uses no evtlog at all, only the commands that any Redis client
// has. Redis is $EVTLOG_REDIS_URL, else a throwaway one.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

const (
	records = 5000
	// kept is how many records stay in Redis.
	kept  = 100
	group = "notify"
	// timeout bounds the whole example.
	timeout = time.Minute
	// urlVariable names the server to the consumer: a URL may hold a password, and
	// everyone on the machine can read the arguments of a process.
	urlVariable = "EVTLOG_REDIS_URL"
)

func main() {
	// The example prints its own report.
	slog.SetDefault(slog.New(slog.DiscardHandler))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "lategroup:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	if len(args) == 2 && args[0] == "consume" {
		go exitWithParent()
		return consume(ctx, evtlog.StreamName(args[1]), out)
	}
	if len(args) == 2 && args[0] == "consume-plain" {
		go exitWithParent()
		return consumePlain(ctx, evtlog.StreamName(args[1]), out)
	}
	flags := flag.NewFlagSet("lategroup", flag.ContinueOnError)
	format := flags.String("o", "table", "output format: table|json")
	plain := flags.Bool("plain", false, "let the consumer use plain Redis commands")
	if err := flags.Parse(args); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r, err := play(ctx, *plain)
	if err != nil {
		return err
	}
	if *format == "json" {
		err = json.NewEncoder(out).Encode(r)
	} else {
		_, err = fmt.Fprintf(out, "appended  %d\ntrimmed   %d\nhandled   %d\nlost      %d\nin order  %v\n", r.Appended, r.Trimmed, r.Handled, r.Lost, r.InOrder)
	}
	if r.Lost > 0 || !r.InOrder {
		return errors.Join(err, errors.New("the consumer did not handle each record in order"))
	}
	return err
}

// report is what happened to the records.
type report struct {
	Appended int   `json:"appended"`
	Trimmed  int64 `json:"trimmed"`
	Handled  int   `json:"handled"`
	Lost     int   `json:"lost"`
	InOrder  bool  `json:"in_order"`
}

func play(ctx context.Context, plain bool) (r report, err error) {
	dir, err := os.MkdirTemp("", "lategroup-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	url := os.Getenv(urlVariable)
	if url == "" {
		var stop func()
		if url, stop, err = evtlogtest.StartRedis(ctx); err != nil {
			return r, err
		}
		defer stop()
	}
	store, err := volume.Open(filepath.Join(dir, "archive.db"))
	if err != nil {
		return r, err
	}
	defer store.Close()

	stream := evtlog.StreamName("lategroup" + strconv.FormatInt(time.Now().UnixNano(), 36) + "/feed")
	var trimmed atomic.Int64
	rt, err := runtime.Start(ctx, runtime.Config{
		Redis: runtime.Redis{URL: url},
		Observer: func(e evtlog.Event) {
			if t, ok := e.(evtlog.Trimmed); ok {
				trimmed.Add(t.Removed)
			}
		},
	})
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx))) }()
	log, err := rt.Open(ctx, runtime.StreamConfig{
		Name: stream, Archive: store, Retention: evtlog.Keep{Last: kept, Exact: true},
	})
	if err != nil {
		return r, err
	}

	// The consumer joins its group, and goes down.
	if _, err := consumer(ctx, url, stream, plain, 0); err != nil {
		return r, err
	}
	batch := make([][]evtlog.Field, records)
	for n := range batch {
		batch[n] = []evtlog.Field{evtlog.F("n", strconv.Itoa(n))}
	}
	receipts, err := log.AppendBatch(ctx, batch)
	if err != nil {
		return r, err
	}
	if err := log.Sweep(ctx); err != nil {
		return r, err
	}
	handled, err := consumer(ctx, url, stream, plain, records)
	if err != nil {
		return r, err
	}
	r = report{Appended: len(receipts), Trimmed: trimmed.Load(), Handled: len(handled), InOrder: true}
	for n, receipt := range receipts {
		r.InOrder = r.InOrder && n < len(handled) && handled[n] == receipt.ID
	}
	r.Lost = r.Appended - r.Handled
	return r, nil
}

// consumer runs the consumer's process until it has joined its group and handled so many
// records, kills it, and returns their ids.
func consumer(ctx context.Context, url string, stream evtlog.StreamName, plain bool, want int) (handled []evtid.ID, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	command := "consume"
	if plain {
		command = "consume-plain"
	}
	cmd := exec.CommandContext(ctx, self, command, stream.String())
	cmd.Env, cmd.Stderr = append(os.Environ(), urlVariable+"="+url), os.Stderr
	if _, err := cmd.StdinPipe(); err != nil { // see exitWithParent
		return nil, err
	}
	lines, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	scan := bufio.NewScanner(lines)
	if !scan.Scan() || scan.Text() != "joined" {
		return nil, errors.Join(errors.New("the consumer did not join its group"), scan.Err())
	}
	for len(handled) < want && scan.Scan() {
		id, err := evtid.Parse(scan.Text())
		if err != nil {
			return handled, err
		}
		handled = append(handled, id)
	}
	return handled, scan.Err()
}

// exitWithParent ends a child process at the end of its input, which its parent holds open.
func exitWithParent() {
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(1)
}
