package redislog

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
)

func TestLeaseAtTheMemoryLimit(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	acquire := func(what, owner string) (bool, error) {
		return l.Lease(what).Acquire(t.Context(), owner, time.Minute)
	}
	if ok, err := l.Lease("w").Acquire(t.Context(), "a", 10*time.Second); !ok || err != nil {
		t.Fatal(ok, err)
	}
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	if ok, err := acquire("w", "a"); !ok || err != nil {
		t.Errorf("extending it: %v, %v", ok, err)
	}
	reply := srv.Do("PTTL", LeaseKey(l.stream, "w"))
	if left, err := strconv.Atoi(strings.TrimPrefix(reply, ":")); err != nil || left < 50_000 {
		t.Errorf("it lasts %s ms more, want a minute", reply)
	}
	if ok, err := acquire("w", "b"); ok || err != nil {
		t.Errorf("taking another's: %v, %v", ok, err)
	}
	if ok, err := acquire("free", "a"); !ok || err != nil {
		t.Errorf("taking a free one: %v, %v", ok, err)
	}
}

func numberOf(t testing.TB, c *Client, fixed int) *WriterNumber {
	t.Helper()
	n, err := c.TakeWriterNumber(t.Context(), fixed)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestEachProcessHasItsOwnNumber(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	const processes = 40
	taken := make([]*WriterNumber, processes)
	var wg sync.WaitGroup
	for i := range taken {
		c := openAt(t, Config{URL: srv.URL()})
		wg.Go(func() { taken[i] = numberOf(t, c, 0) })
	}
	wg.Wait()
	seen := map[int]bool{}
	for _, n := range taken {
		seen[n.Number()] = true
	}
	if len(seen) != processes {
		t.Fatalf("%d processes have %d numbers", processes, len(seen))
	}
	before := taken[0].Number()
	if err := taken[0].Renew(t.Context()); err != nil || taken[0].Number() != before {
		t.Fatalf("renewed number %d is %d, %v", before, taken[0].Number(), err)
	}
}

// A number whose process ended without a word can be taken again after its term, and
// the next holder mints above all that the former one may have minted.
func TestExpiredWriterNumberIsReused(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	n := numberOf(t, l.client, 0)
	// All numbers are taken for long.
	takeAll := []string{"ZADD", keyspace.WritersKey}
	for i := range evtid.MaxNode + 1 {
		takeAll = append(takeAll, "9000000000000000", fmt.Sprint(i))
	}
	srv.Do(takeAll...)
	if _, err := l.client.TakeWriterNumber(t.Context(), 0); !errors.Is(err, ErrNoWriterNumber) {
		t.Fatalf("no number is free: %v", err)
	}
	now := time.Now().UnixMilli()
	if _, from, ok := n.Reserve(now); from != now || !ok {
		t.Fatalf("a new number may be minted from %d, now is %d", from, now)
	}
	if _, _, ok := n.Reserve(now + numberTTL.Milliseconds()); ok {
		t.Fatal("the number is valid after its term")
	}
	// Its term ends.
	end := now - 1
	srv.Do("ZADD", keyspace.WritersKey, fmt.Sprint(end), fmt.Sprint(n.Number()))
	next := numberOf(t, l.client, 0)
	if number, from, ok := next.Reserve(end - 100); number != n.Number() || from != end+1 || !ok {
		t.Fatalf("the next process has number %d from %d; want %d from %d", number, from, n.Number(), end+1)
	}
	if err := n.Renew(t.Context()); !errors.Is(err, ErrNoWriterNumber) {
		t.Fatalf("the former process renews a number that is taken: %v", err)
	}
}

func TestAReleasedNumberIsSoonFree(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	n := numberOf(t, l.client, 0)
	n.Lease.Release(t.Context())
	var score int64
	fmt.Sscan(srv.Do("ZSCORE", keyspace.WritersKey, fmt.Sprint(n.Number())), &score)
	if ahead := score - time.Now().UnixMilli(); ahead > numberMargin.Milliseconds() {
		t.Fatalf("the released number is taken for another %d ms", ahead)
	}
}

// A number that was set by hand is taken from the process that has it, and that process takes
// another one.
func TestConfiguredWriterNumberDisplacesItsHolder(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	automatic := numberOf(t, l.client, 0)
	// Two processes with one number differ by the end of their terms.
	for begin := time.Now().UnixMilli(); time.Now().UnixMilli() == begin; runtime.Gosched() {
	}
	byHand := numberOf(t, l.client, automatic.Number())
	if byHand.Number() != automatic.Number() {
		t.Fatalf("number %d was set, taken is %d", automatic.Number(), byHand.Number())
	}
	for range 2 {
		for _, n := range []*WriterNumber{automatic, byHand} {
			if err := n.Renew(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	if byHand.Number() == automatic.Number() {
		t.Fatalf("two processes have number %d", byHand.Number())
	}
	var bad *evtid.NodeError
	if _, err := l.client.TakeWriterNumber(t.Context(), 1024); !errors.As(err, &bad) {
		t.Fatalf("number 1024: %v", err)
	}
}

// The server's clock has gone back an hour since the holder's last renewal, and the holder is dead.
func TestLeaseLastsNoLongerThanItsHolderAsked(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	for _, ttl := range []time.Duration{time.Hour, 10 * time.Minute} {
		if ok, err := l.Lease("w").Acquire(t.Context(), "the holder", ttl); !ok || err != nil {
			t.Fatal(ok, err)
		}
	}
	srv.Do("PEXPIRE", LeaseKey(l.stream, "w"), "4200000")
	if ok, err := l.Lease("w").Acquire(t.Context(), "another", time.Second); ok || err != nil {
		t.Fatal(ok, err)
	}
	reply := srv.Do("PTTL", LeaseKey(l.stream, "w"))
	if left, err := strconv.Atoi(strings.TrimPrefix(reply, ":")); err != nil || left <= 1000 || left > 600_000 {
		t.Errorf("it lasts %s ms more, want the holder's ten minutes", reply)
	}
}

func TestCancelledLeaseRequestReportsItsOutcome(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	addr := fakeServer(t, admitting("7.0.15", func(words []string) string {
		if words[0] == "EVALSHA" {
			cancel()
			<-within(t, 20*time.Millisecond).Done()
		}
		return ":1\r\n"
	}))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	began := time.Now()
	held, err := l.Lease("work").Acquire(ctx, "a", time.Minute)
	if !held && time.Since(began) < leaseGrace {
		t.Errorf("the caller does not know that it must release the lease: %v", err)
	}
}

func TestGraceDelaysCancellationButNotTheDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for timeout, want := range map[time.Duration]time.Duration{time.Hour: leaseGrace, leaseGrace / 2: leaseGrace / 2} {
			parent, cancel := context.WithTimeout(t.Context(), timeout)
			ctx, stop := withGrace(parent)
			began := time.Now()
			cancel()
			<-ctx.Done()
			stop()
			if got := time.Since(began); got != want {
				t.Errorf("with a timeout of %s, the request ended after %s, want %s", timeout, got, want)
			}
		}
	})
}

func TestLease(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	acquire := func(owner string, want bool) {
		t.Helper()
		got, err := l.Lease("skip:g").Acquire(t.Context(), owner, time.Minute)
		if err != nil || got != want {
			t.Fatalf("%s: %v, %v", owner, got, err)
		}
	}
	acquire("a", true)
	acquire("b", false)
	acquire("a", true)
	if err := l.Lease("skip:g").Release(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	acquire("b", false)
	if err := l.Lease("skip:g").Release(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	acquire("b", true)
	// It ends by itself.
	srv.Do("PEXPIRE", LeaseKey(l.stream, "skip:g"), "1")
	wait.For(t, "the lease has ended", func() bool { return srv.Do("EXISTS", LeaseKey(l.stream, "skip:g")) == ":0" })
	acquire("a", true)
}

// TestLeaseHasOneHolder: of many concurrent members, one gets the lease.
func TestLeaseHasOneHolder(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	got := make(chan bool)
	for n := range 8 {
		go func() {
			ok, err := l.Lease("x").Acquire(t.Context(), fmt.Sprint("m", n), time.Minute)
			if err != nil {
				t.Error(err)
			}
			got <- ok
		}()
	}
	holders := 0
	for range 8 {
		if <-got {
			holders++
		}
	}
	if holders != 1 {
		t.Fatalf("%d holders", holders)
	}
}
