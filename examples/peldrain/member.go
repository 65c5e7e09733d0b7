package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// memberCommand as first argument makes this program a member; the queue and the
// member's name follow.
const memberCommand = "member"

const (
	streamName = "work"
	groupName  = "workers"

	// batch is how many entries a member reads at once.
	batch = 10
	// handling is how long the handler takes.
	handling = 5 * time.Millisecond
	// minIdle is how long a silent member keeps its entries.
	minIdle = time.Second
	// quick and patient are values of Block. Beside a handler that hangs, a member acknowledges
	// the entries before it after that time.
	quick, patient = 200 * time.Millisecond, time.Minute
	// attempts is how often an entry is tried before it is dead-lettered.
	attempts = 5

	// fieldKind says what is special about a record: no handler can handle poison,
	// and the member whose name follows hangs hangs at its first try. A kill at
	// that moment finds a batch half done.
	fieldKind = "kind"
	poison    = "poison"
	hangs     = "hangs "
)

// What a member writes to standard output for its parent, one line each. The line of
// an entry has the count of its deliveries and its id too.
const (
	sayReady     = "ready"
	sayTaken     = "taken"
	sayHandled   = "handled"
	sayDrained   = "drained"
	sayReclaimed = "reclaimed"
)

// nodes are the numbers that the members write dead letters under; the parent,
// which writes the stream, is 1.
var nodes = map[string]int{"ada": 2, "bob": 3}

// urlVariable names the server to a member. A URL may hold a password, and the
// arguments of a process can be read by everyone on the machine.
const urlVariable = "EVTLOG_REDIS_URL"

// runMember is the body of a member process.
func runMember(ctx context.Context, queue, name string, block time.Duration, out io.Writer) error {
	var mu sync.Mutex
	say := func(what string, more ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(out, append([]any{what}, more...)...)
	}
	rt, err := runtime.Start(ctx, runtime.Config{
		Redis: redisConfig(os.Getenv(urlVariable)),
		Node:  nodes[name],
		Observer: func(e evtlog.Event) {
			switch e := e.(type) {
			case evtlog.Drained:
				say(sayDrained, e.Entries)
			case evtlog.Reclaimed:
				say(sayReclaimed, e.Entries)
			}
		},
	})
	if err != nil {
		return err
	}
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: evtlog.StreamName(queue + "/" + streamName), ReadOnly: true})
	if err != nil {
		return errors.Join(err, rt.Stop(ctx))
	}
	handler := func(ctx context.Context, d evtlog.Delivery) error {
		say(sayTaken, d.Attempts, d.ID)
		if err := handle(ctx, name, d); err != nil {
			return err
		}
		say(sayHandled, d.Attempts, d.ID)
		return nil
	}
	_, err = log.Group(groupName).Consume(ctx, handler, runtime.ConsumerConfig{
		Name:  name,
		Count: batch, Block: block, MinIdle: minIdle,
		MaxDeliveries: attempts, RetryMin: 20 * time.Millisecond, RetryMax: 100 * time.Millisecond,
	})
	if err != nil {
		return errors.Join(err, rt.Stop(ctx))
	}
	say(sayReady)
	<-ctx.Done()
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTime)
	defer cancel()
	return rt.Stop(stopCtx)
}

// handle is the handler.
func handle(ctx context.Context, name string, d evtlog.Delivery) error {
	kind, _ := d.Get(fieldKind)
	if kind == poison {
		return errors.New("this record is poison")
	}
	pause := handling
	if kind == hangs+name && d.Attempts == 1 {
		pause = time.Hour
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(pause):
		return nil
	}
}

func redisConfig(url string) runtime.Redis {
	return runtime.Redis{URL: url, ClientName: "evtlog-peldrain"}
}
