package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/evtid"
)

// faultTimeout bounds a fault, from its button to the end of its repair.
const faultTimeout = 90 * time.Second

// fault is one button of the page: a way to break the pipeline.
type fault struct {
	Name string `json:"name"`
	// Line is the text below the button. It first describes the fault, and then narrates the
	// recovery.
	Line string `json:"line"`
	// State is "" initially, "on" while the fault is running, and "done" afterwards.
	State string `json:"state"`
	// exclusive prevents other faults from running at the same time.
	exclusive bool
	// run breaks something and repairs it. The page shows the returned line afterwards.
	run func(ctx context.Context, say func(format string, args ...any)) (string, error)
}

// faults contains the page's buttons in display order.
type faults struct {
	mu      sync.Mutex
	list    []fault
	done    sync.WaitGroup
	running sync.RWMutex
}

func (d *demo) newFaults() *faults {
	return &faults{list: []fault{
		{Name: "Kill a consumer", Line: "Sends SIGKILL to the mail consumer while it is handling records.", run: d.killConsumer},
		{Name: "Kill the archive's leader", Line: "Sends SIGKILL to the Raft leader of the three archive nodes.", run: d.killLeader},
		{Name: "Disconnect Redis for 3 s", Line: "Drops the players' connections to Redis, as in a network outage.", run: d.disconnectRedis},
		{Name: "Start a second writer", Line: "Starts another process that appends to the same stream.", run: d.secondWriter},
		{Name: "Pause a group until it lags", Line: "Pauses the audit group until its unread records are trimmed from Redis.", run: d.pauseGroup},
		{Name: "Wipe Redis", Line: "Deletes the demo's records and groups from Redis while the players keep appending.", run: d.wipeRedis, exclusive: true},
	}}
}

// start runs a fault unless it runs already.
func (f *faults) start(ctx context.Context, n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.list[n].State == "on" || ctx.Err() != nil {
		return
	}
	f.list[n].State = "on"
	f.done.Go(func() {
		lock := f.running.RLocker()
		if f.list[n].exclusive {
			lock = &f.running
		}
		lock.Lock()
		defer lock.Unlock()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), faultTimeout)
		defer cancel()
		line, err := f.list[n].run(ctx, func(format string, args ...any) { f.setStatus(n, "on", fmt.Sprintf(format, args...)) })
		if err != nil {
			line = "Recovery failed: " + err.Error()
		}
		f.setStatus(n, "done", line)
	})
}

func (f *faults) setStatus(n int, state, line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.list[n].State, f.list[n].Line = state, line
}

// all returns a copy for the page.
func (f *faults) all() []fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]fault{}, f.list...)
}

func (d *demo) killConsumer(ctx context.Context, say func(string, ...any)) (string, error) {
	d.mail.killDuringHandler()
	d.mark("mail killed", true)
	pending := int64(1)
	if lag, err := d.feed.Group(mailGroup).Lag(ctx); err == nil {
		pending = lag.Pending
	}
	say("The mail consumer was killed with %s unacknowledged. Redis keeps unacknowledged records pending.", records(pending))
	d.pauseForReader(3500 * time.Millisecond)
	select {
	case <-d.mail.drained: // discard the value from an earlier start
	default:
	}
	if err := d.mail.start(); err != nil {
		return "", err
	}
	select {
	case n := <-d.mail.drained:
		return fmt.Sprintf("The consumer restarted and received %s again. IDs do not change, so a handler can skip duplicates.", records(int64(n))), nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

func (d *demo) killLeader(ctx context.Context, say func(string, ...any)) (string, error) {
	var old, next *archiveNode
	err := waitUntil(ctx, "the archive has a leader", func() bool {
		old = d.store.leader(ctx)
		return old != nil
	})
	if err != nil {
		return "", err
	}
	began := time.Now()
	old.Kill()
	d.mark(old.id+" killed", true)
	say("The leader is down. Appends wait while the other two nodes elect a new leader.")
	err = waitUntil(ctx, "a new leader is elected", func() bool {
		next = d.store.leader(ctx)
		return next != nil && next != old
	})
	if err != nil {
		return "", err
	}
	took := time.Since(began).Seconds()
	say("%s became the leader after %.1f s, and appends continue.", next.id, took)
	d.pauseForReader(2 * time.Second)
	if err := old.start(); err != nil {
		return "", err
	}
	err = waitUntil(ctx, old.id+" has caught up", func() bool {
		theirs, err := d.store.Status(ctx, next.address)
		ours, ourErr := d.store.Status(ctx, old.address)
		return err == nil && ourErr == nil && ours.Applied >= theirs.Applied
	})
	return fmt.Sprintf("%s took over after %.1f s. %s restarted and has caught up.", next.id, took, old.id), err
}

func (d *demo) disconnectRedis(ctx context.Context, say func(string, ...any)) (string, error) {
	const outage = 3 * time.Second
	d.gate.disconnect(outage)
	d.mark("Redis disconnected", true)
	say("Appends are waiting, because a record is acknowledged only after Redis and the archive have stored it.")
	before := d.checker.totals().Appended
	d.pauseForReader(outage)
	err := d.awaitBots(ctx, "appends continue", func() bool { return d.checker.totals().Appended > before+10 })
	return "Redis is back. Each waiting append was stored exactly once, because a retry reuses the record's ID.", err
}

func (d *demo) secondWriter(ctx context.Context, say func(string, ...any)) (string, error) {
	n := 0
	p, err := startProcess(d.cfg.Child(d.srv.URL, "writer", "--queue", d.queue, "--nodes", strings.Join(d.store.addresses(), ",")), func(word, id string) {
		if appended, err := evtid.Parse(id); word == lineAppended && err == nil {
			d.checker.addReceipt(appended)
			n++
		}
	})
	if err != nil {
		return "", err
	}
	d.mark("second writer", false)
	say("Two processes are appending. IDs must increase, so a writer that loses a race retries with a new ID.")
	d.pauseForReader(4 * time.Second)
	err = p.Stop()
	return fmt.Sprintf("The second writer appended %s. Both writers' records form one sequence, and none was overwritten.", records(int64(n))), err
}

func (d *demo) pauseGroup(ctx context.Context, say func(string, ...any)) (string, error) {
	audit := d.feed.Group(auditGroup)
	if err := retry(ctx, "audit is paused", audit.Pause); err != nil {
		return "", err
	}
	defer func() { _ = audit.Resume(context.WithoutCancel(ctx)) }()
	d.mark("audit paused", false)
	say("The audit group is paused while the stream grows. Its line on the timeline shows its lag.")
	var missed int
	isLagging := func() bool {
		missed = d.trimmedFor(ctx, auditGroup)
		return missed > 60
	}
	if err := d.awaitBots(ctx, "audit is lagging", isLagging); err != nil {
		return "", err
	}
	say("evtlog has trimmed %s from Redis that the audit group has not read. They remain in the archive.", records(int64(missed)))
	d.pauseForReader(3 * time.Second)
	missed = d.trimmedFor(ctx, auditGroup)
	if err := retry(ctx, "audit is resumed", audit.Resume); err != nil {
		return "", err
	}
	say("The audit group has resumed and is reading the trimmed records from the archive.")
	err := waitUntil(ctx, "audit has caught up", func() bool {
		lag, err := d.feed.Group(auditGroup).Lag(ctx)
		return err == nil && lag.Exact && lag.Behind < time.Second
	})
	return fmt.Sprintf("The audit group read %s from the archive and the rest from Redis, without skipping any.", records(int64(missed))), err
}

// trimmedFor counts the records that were trimmed before a group had read them.
func (d *demo) trimmedFor(ctx context.Context, group string) (n int) {
	lag, err := d.feed.Group(group).Lag(ctx)
	if err != nil {
		return 0
	}
	if lag.Oldest.IsZero() {
		return 0
	}
	info, err := d.feed.Admin().Info(ctx)
	if err != nil {
		return 0
	}
	if !lag.Oldest.Less(info.First) {
		return 0
	}
	for _, err := range d.feed.Read(ctx, evtlog.Window{After: lag.Oldest.Prev(), To: info.First.Prev()}) {
		if err != nil {
			return n
		}
		n++
	}
	return n
}

// mark adds a mark to the page's time axis.
func (d *demo) mark(text string, bad bool) {
	select {
	case d.marks <- console.Mark{Text: text, Bad: bad}:
	default: // there is no page
	}
}

func records(n int64) string {
	if n == 1 {
		return "1 record"
	}
	return fmt.Sprintf("%d records", n)
}

// retry repeats a step until it succeeds, because another fault may be in its way.
func retry(ctx context.Context, what string, step func(context.Context) error) (last error) {
	err := waitUntil(ctx, what, func() bool {
		last = step(ctx)
		return last == nil
	})
	return errors.Join(err, last)
}

// pauseForReader waits, so that people can read the page. It ends when the bots stop.
func (d *demo) pauseForReader(span time.Duration) {
	select {
	case <-time.After(span):
	case <-d.botsStopped:
	}
}

// awaitBots waits until a condition holds, or the bots have stopped.
func (d *demo) awaitBots(ctx context.Context, what string, holds func() bool) error {
	return waitUntil(ctx, what, func() bool {
		select {
		case <-d.botsStopped:
			return true
		default:
			return holds()
		}
	})
}

// wipeRedis deletes the demo's streams and groups from Redis while the bots keep appending, and then
// checks that every acknowledged record can still be read.
func (d *demo) wipeRedis(ctx context.Context, say func(string, ...any)) (string, error) {
	if err := d.deleteStreams(ctx); err != nil {
		return "", err
	}
	d.mark("Redis wiped", true)
	say("Redis has lost the stream. evtlog is restoring the stream and its groups from the archive.")
	receipts, n := d.checker.totals().Appended, 0
	for _, err := range d.feed.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return "", err
		}
		n++
	}
	if n < receipts {
		return "", fmt.Errorf("the replay returned only %d of %s", n, records(int64(receipts)))
	}
	d.pauseForReader(2 * time.Second)
	err := d.awaitBots(ctx, "all groups continue", func() bool { return d.checker.totals().Handled > n })
	return fmt.Sprintf("All %s survived, and the groups continued. An append is acknowledged only once it is archived.", records(int64(n))), err
}

// gate dials this process's connections to Redis, so that it can simulate a network outage.
type gate struct {
	mu          sync.Mutex
	conns       []net.Conn
	closedUntil time.Time // until then, no connection is made
}

// dial is a redislog.Config.Dialer.
func (g *gate) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Now().Before(g.closedUntil) {
		return nil, errors.New("simulated network outage")
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err == nil {
		g.conns = append(g.conns, conn)
	}
	return conn, err
}

// disconnect ends every connection, and makes no new ones for the given time.
func (g *gate) disconnect(d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closedUntil = time.Now().Add(d)
	for _, c := range g.conns {
		_ = c.Close()
	}
	g.conns = nil
}
