package committed

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestReadsEndAtTheWatermark(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	readers := []*runtime.Stream{b.Stream, b.openReader(b.archive), b.openReader(nil)}
	id, result := b.stall(t.Context(), b.pay)
	for _, s := range readers {
		b.expectVisible(s, b.first)
	}
	b.archive.outcome <- nil
	b.check(wait.Receive(t, "the result", result))
	b.expectVisible(readers[0], b.first, id)
	b.expectVisible(readers[1], b.first, id)
	b.archivedPayments() // a reader without the archive needs the published watermark
	b.expectVisible(readers[2], b.first, id)
}

func TestHTTPExposesOnlyArchivedRecords(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	handler, err := httplog.New(b.rt, httplog.Options{Authorize: func(*http.Request, evtlog.StreamName, httplog.Access) error { return nil }})
	b.check(err)
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	request := func(method, query string) *http.Response {
		req, err := http.NewRequestWithContext(wait.Context(t), method, server.URL+"/bank/payments?"+query, nil)
		b.check(err)
		res, err := server.Client().Do(req)
		b.check(err)
		t.Cleanup(func() { res.Body.Close() })
		return res
	}
	lost := b.stallAndGiveUp(b.pay)
	for _, r := range [][2]string{{"HEAD", ""}, {"HEAD", "key=ada"}, {"GET", "offset=-1"}, {"GET", "offset=now"}, {"GET", "offset=-1&live=long-poll"}} {
		res := request(r[0], r[1])
		body, err := io.ReadAll(res.Body)
		b.check(err)
		if reply := fmt.Sprint(res.Header, string(body)); strings.Contains(reply, lost.String()) || !strings.Contains(reply, b.first.String()) {
			t.Errorf("%s returned %s, want it to end at %s", r, reply, b.first)
		}
	}
	events := bufio.NewReader(request("GET", "offset=-1&live=sse").Body)
	readThrough := func(id evtlog.ID) {
		for line := ""; !strings.Contains(line, id.String()); {
			line, err = events.ReadString('\n')
			b.check(err)
			if strings.Contains(line, lost.String()) {
				t.Fatalf("an event contains the unarchived record: %s", line)
			}
		}
	}
	readThrough(b.first)
	b.server.Do("FLUSHALL")
	b.archive.outcome <- errBroken
	readThrough(b.appendAbove(lost))
}

// stalledWrites are the two ways in which a stalled write to the archive ends.
var stalledWrites = map[string]error{"the write fails": errBroken, "the write arrives late": nil}

func TestFollowersReceiveExactlyTheArchivedRecords(t *testing.T) {
	t.Parallel()
	for name, outcome := range stalledWrites {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			other := b.openReader(b.archive)
			var followers []<-chan evtlog.ID
			follow := func() {
				for _, log := range []runtime.Log{b.Stream, b.Key(payee), other} {
					followers = append(followers, b.followIDs(log))
				}
			}
			follow()
			b.stallAndGiveUp(b.pay)
			follow()
			b.server.Do("FLUSHALL")
			follow()
			b.archive.outcome <- outcome
			b.check(b.pay(wait.Context(t)))
			for _, want := range b.archivedPayments() {
				for i, ids := range followers {
					if got := wait.Receive(t, "a record", ids); got != want {
						t.Fatalf("follower %d received %q, want %s", i, got, want)
					}
				}
			}
		})
	}
}

func TestHandlerSkipsALostRecordThatTheWatermarkHasPassed(t *testing.T) {
	t.Parallel()
	for _, ordered := range []bool{false, true} {
		t.Run(fmt.Sprint("ordered=", ordered), func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			lost := b.stallAndGiveUp(b.pay)
			c := b.consume(runtime.ConsumerConfig{Ordered: ordered})
			b.server.Do("FLUSHALL")
			later := b.appendAbove(lost)
			b.archive.outcome <- errBroken
			wait.For(t, "the watermark", func() bool {
				w, _ := b.archive.Watermark(t.Context(), payments)
				return w == later
			})
			b.check(c.Drain(wait.Context(t)))
			if credits := b.credits(); len(credits) > 0 {
				t.Errorf("the handler received the lost record %v", credits)
			}
		})
	}
}

func TestExhaustedRecordIsDeadLetteredOnlyOnceArchived(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	id := b.stallAndGiveUp(b.pay)
	// An earlier process has read both records, and has crashed.
	b.server.Do("XGROUP", "CREATE", payments.Key(), "credit", "0")
	b.server.Do("XREADGROUP", "GROUP", "credit", "member", "STREAMS", payments.Key(), ">")
	c := b.consume(runtime.ConsumerConfig{Name: "member", MaxDeliveries: 1})
	if dead := c.Stats().Dead; dead != 1 {
		t.Fatalf("%d records are dead letters, want only the one before %s", dead, id)
	}
	b.archive.outcome <- nil
	b.check(c.Drain(wait.Context(t)))
	if stats := c.Stats(); stats.Dead != 2 || stats.Delivered != 0 {
		t.Errorf("got %+v, want two dead letters and no handler call", stats)
	}
}

// Each of these calls would reveal the newest record in Redis, so it must wait for the archive.
func TestCallsThatRevealARecordWaitForTheArchive(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*bank, evtlog.ID) func(context.Context) error{
		"conflict": func(b *bank, id evtlog.ID) func(context.Context) error {
			return func(ctx context.Context) error {
				_, _, err := b.Key(payee).AppendAtomic(ctx, evtlog.Precondition{IfLast: &b.first}, []evtlog.Field{nothing})
				if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok && conflict.Last == id {
					return nil
				}
				return errors.Join(errors.New("no conflict with the payment"), err)
			}
		},
		"entity state": func(b *bank, _ evtlog.ID) func(context.Context) error {
			accounts := evtlogtest.Entities(b.t, b.Stream, entity.Config[int, int]{Apply: func(sum *int, n int) { *sum += n }})
			return func(ctx context.Context) error {
				_, _, err := accounts.State(ctx, payee)
				return err
			}
		},
		"dead letter on request": func(b *bank, id evtlog.ID) func(context.Context) error {
			b.check(b.consume(runtime.ConsumerConfig{}).Stop(wait.Context(b.t)))
			b.archive.awaited.Delete(id)
			return func(ctx context.Context) error {
				_, err := b.Group("credit").DeadLetterNow(ctx, id)
				return err
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			id := b.stallAndGiveUp(b.pay)
			b.expectWait(id, prepare(b, id))
		})
	}
}

func TestOnlyAcknowledgedRecordsAreAnnounced(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	announcements, err := b.rt.Subscribe(wait.Context(t), payments.Queue())
	b.check(err)
	announce := func(ctx context.Context) error {
		_, err := b.Announce(ctx, "paid", payment)
		return err
	}
	b.stallAndGiveUp(announce)
	b.server.Do("FLUSHALL")
	var results []<-chan error
	for range 20 {
		results = append(results, begin(t.Context(), announce))
	}
	b.archive.outcome <- errBroken
	for _, result := range results {
		b.check(wait.Receive(t, "the result", result))
	}
	var got []evtlog.ID
	for a, err := range announcements {
		b.check(err)
		got = append(got, a.ID)
		if len(got) == len(results) {
			break
		}
	}
	if want := b.archivedPayments(); !slices.Equal(got, want) {
		t.Errorf("announced %v, want %v", got, want)
	}
}

func TestFromNewSkipsOnlyRecordsThatReadsReturn(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	b.expectWait(b.stallAndGiveUp(b.pay), func(ctx context.Context) error {
		ignore := func(context.Context, evtlog.Delivery) error { return nil }
		_, err := b.Group("cache").Consume(ctx, ignore, runtime.ConsumerConfig{Start: evtlog.FromNew, Block: 20 * time.Millisecond})
		return err
	})
}

func TestDryRunsCountRecordsThatAreBeingArchived(t *testing.T) {
	t.Parallel()
	for name, count := range map[string]func(context.Context, *operation.System) (int64, error){
		"trim": operation.Trim{Stream: payments, KeepFor: time.Nanosecond, DryRun: true}.Run,
		"erase": func(ctx context.Context, sys *operation.System) (int64, error) {
			n, err := operation.Erase{Stream: payments, Keys: []operation.Key{operation.Key(payee)}, DryRun: true}.Run(ctx, sys)
			return int64(n), err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			id := b.stallAndGiveUp(b.pay)
			wait.For(t, "the record to be due for the trim", func() bool { return time.Now().After(id.Time().Add(2 * time.Millisecond)) })
			b.expectWait(id, func(ctx context.Context) error {
				n, err := count(ctx, &operation.System{Served: b.rt})
				if n != 2 {
					return errors.Join(fmt.Errorf("counted %d records, want 2", n), err)
				}
				return err
			})
		})
	}
}

func TestGroupReportsAndSkipsARecordTooLargeToArchive(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	var reported sync.Map
	defer b.rt.Observe(func(n notice.Notice) {
		if foreign, ok := n.(notice.ForeignRecord); ok {
			reported.Store(foreign.Group, true)
		}
	})()
	b.server.Do("XADD", payments.Key(), b.first.Next().Entry(), "data", strings.Repeat("x", evtlog.MaxRecordBytes+1))
	for name, ordered := range map[string]bool{"ordered": true, "unordered": false} {
		evtlogtest.Consume(t, b.Group(name), func(_ context.Context, d evtlog.Delivery) error {
			if d.ID != b.first {
				t.Errorf("group %s received the unarchived record %s", name, d.ID)
			}
			return nil
		}, runtime.ConsumerConfig{Ordered: ordered, Block: 20 * time.Millisecond})
		wait.For(t, "the group to report and acknowledge the record", func() bool {
			_, found := reported.Load(name)
			return found && b.server.Do("XPENDING", payments.Key(), name, "-", "+", "1") == "*0"
		})
	}
}
