package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

// stage has the server and the stream of the scenario.
type stage struct {
	url      string
	stream   evtlog.StreamName
	rt       *runtime.Runtime
	work     *runtime.Stream
	progress io.Writer

	appended []evtid.ID
	members  []*member // every process that was ever started
}

// drill plays the whole scenario and reconciles it.
func drill(ctx context.Context, progress io.Writer) (r report, err error) {
	url := os.Getenv(urlVariable)
	if url == "" {
		var stop func()
		if url, stop, err = evtlogtest.StartRedis(ctx); err != nil {
			return r, err
		}
		defer stop()
	}
	s, err := open(ctx, url, progress)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	ada, err := s.killAndComeBack(ctx, &r)
	if err != nil {
		return r, err
	}
	if err := s.killForGood(ctx, ada, &r); err != nil {
		return r, err
	}
	if err := ada.stop(); err != nil {
		return r, err
	}
	return r, errors.Join(s.restartActor(ctx, &r), s.reconcile(ctx, &r))
}

// open starts the writer on a queue of its own: on a shared server nothing else
// is touched.
func open(ctx context.Context, url string, progress io.Writer) (s *stage, err error) {
	queue := "evtlog-peldrain-" + strconv.FormatInt(time.Now().UnixNano(), 36)
	s = &stage{url: url, progress: progress, stream: evtlog.StreamName(queue + "/" + streamName)}
	s.rt, err = runtime.Start(ctx, runtime.Config{Redis: redisConfig(url), Node: 1})
	if err != nil {
		return nil, err
	}
	s.work, err = s.rt.Open(ctx, runtime.StreamConfig{Name: s.stream})
	if err != nil {
		return nil, errors.Join(err, s.rt.Stop(ctx))
	}
	return s, nil
}

// close ends what is left, and deletes the stream.
// It works although the program was interrupted.
func (s *stage) close() error {
	for _, m := range s.members {
		m.kill()
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	return errors.Join(s.work.Delete(ctx), s.rt.Stop(ctx))
}

// say prints a line for the people who watch.
func (s *stage) say(format string, args ...any) { fmt.Fprintf(s.progress, format+"\n", args...) }

func (s *stage) start(ctx context.Context, name string, block time.Duration) (*member, error) {
	m, err := startMember(ctx, s.url, s.stream.Queue(), name, block, s.tell)
	if err == nil {
		s.members = append(s.members, m)
	}
	return m, err
}

// tell prints one line of a member.
func (s *stage) tell(m *member, l saying) {
	switch l.what {
	case sayHandled:
		age := "new"
		if l.count > 1 {
			age = "was pending, delivery " + strconv.Itoa(l.count)
		}
		s.say("  %s  handled  %s  %s", m.name, l.id, age)
	case sayDrained:
		s.say("  %s  has drained %d entries that were pending under its name", m.name, l.count)
	case sayReclaimed:
		s.say("  %s  has taken over %d entries of a member that is gone", m.name, l.count)
	}
}

// append appends records, of the kinds given by their index, and keeps the
// receipts.
func (s *stage) append(ctx context.Context, n int, kinds map[int]string) ([]evtid.ID, error) {
	records := make([][]evtlog.Field, n)
	for i := range records {
		records[i] = []evtlog.Field{evtlog.F("n", strconv.Itoa(len(s.appended)+i))}
		if kind := kinds[i]; kind != "" {
			records[i] = append(records[i], evtlog.F(fieldKind, kind))
		}
	}
	receipts, err := s.work.AppendBatch(ctx, records)
	if err != nil {
		return nil, err
	}
	ids := make([]evtid.ID, n)
	for i, receipt := range receipts {
		ids[i] = receipt.ID
	}
	s.appended = append(s.appended, ids...)
	return ids, nil
}

// pending counts the pending entries of a member.
func (s *stage) pending(ctx context.Context, name string) (int, error) {
	members, err := s.work.Group(groupName).Members(ctx)
	for _, m := range members {
		if m.Name == name {
			return int(m.Pending), nil
		}
	}
	return 0, err
}

// drained waits until every record was handled or dead-lettered, and
// acknowledged.
func (s *stage) drained(ctx context.Context, by *member) error {
	var failure error
	err := by.await(ctx, "to finish the stream", func() bool {
		var lag runtime.Lag
		lag, failure = s.work.Group(groupName).Lag(ctx)
		return lag.Exact && lag.Entries == 0 || failure != nil
	})
	return errors.Join(err, failure)
}

// killAndComeBack kills a member in the middle of a batch, appends, and starts it
// again under its name. It returns the member that runs.
func (s *stage) killAndComeBack(ctx context.Context, r *report) (*member, error) {
	ids, err := s.append(ctx, 3*batch, map[int]string{batch / 3: poison, batch / 2: hangs + "ada"})
	if err != nil {
		return nil, err
	}
	s.say("ada works on %d entries, and is killed in the middle of her first batch", len(ids))
	ada, err := s.start(ctx, "ada", patient)
	if err != nil {
		return nil, err
	}
	if err := ada.await(ctx, "to hang", func() bool { return ada.holds(ids[batch/2]) }); err != nil {
		return nil, err
	}
	ada.kill()
	left, err := s.pending(ctx, "ada")
	if err != nil {
		return nil, err
	}
	if _, err := s.append(ctx, 2*batch, nil); err != nil {
		return nil, err
	}
	s.say("%d entries are pending under her name, %d more were appended; she comes back", left, 2*batch)
	if ada, err = s.start(ctx, "ada", quick); err != nil {
		return nil, err
	}
	if err := s.drained(ctx, ada); err != nil {
		return nil, err
	}
	r.Drained = ada.sum(sayDrained)
	r.DrainedFirst = drainedFirst(left, ada.saidSoFar(sayTaken))
	return ada, nil
}

// drainedFirst reports whether a member began with what was pending under its
// name, all of it and in order.
func drainedFirst(pending int, taken []saying) bool {
	if pending == 0 || len(taken) < pending {
		return false
	}
	var last evtid.ID
	for _, s := range taken[:pending] {
		if s.count == 1 || !last.Less(s.id) {
			return false
		}
		last = s.id
	}
	return true
}

// killForGood kills a second member in the middle of a batch, and does not start it again.
func (s *stage) killForGood(ctx context.Context, ada *member, r *report) error {
	s.say("bob joins, and is killed for good in the middle of a batch")
	bob, err := s.start(ctx, "bob", quick)
	if err != nil {
		return err
	}
	var traps []evtid.ID
	caught := func() bool { return slices.ContainsFunc(traps, bob.holds) }
	// The server decides which member gets an entry, so records are appended until bob has one
	// at which he hangs.
	for !caught() {
		ids, err := s.append(ctx, batch, map[int]string{batch / 2: hangs + "bob"})
		if err != nil {
			return err
		}
		traps = append(traps, ids[batch/2])
		if err := bob.await(ctx, "or ada to take a batch", func() bool {
			return caught() || taken(ids[batch/2], ada)
		}); err != nil {
			return err
		}
	}
	bob.kill()
	left, err := s.pending(ctx, "bob")
	if err != nil {
		return err
	}
	s.say("%d entries are pending under his name; after %s of silence ada may take them", left, minIdle)
	if err := s.drained(ctx, ada); err != nil {
		return err
	}
	r.Reclaimed = ada.sum(sayReclaimed)
	return nil
}

// taken reports whether a member has received an entry.
func taken(id evtid.ID, m *member) bool {
	return slices.ContainsFunc(m.saidSoFar(sayTaken), func(s saying) bool { return s.id == id })
}

// reconcile compares the appended records with the handled and the dead-lettered ones.
func (s *stage) reconcile(ctx context.Context, r *report) error {
	handled := map[evtid.ID]int{}
	for _, m := range s.members {
		for _, l := range m.saidSoFar(sayHandled) {
			handled[l.id]++
		}
	}
	dead := map[evtid.ID]bool{}
	for letter, err := range s.work.DeadLetters(ctx) {
		if err != nil {
			return err
		}
		s.say("in the dead stream: %s, because %q", letter.Origin, letter.Reason)
		dead[letter.Origin] = true
		r.Dead++
	}
	r.Appended = len(s.appended)
	for _, id := range s.appended {
		switch n := handled[id]; {
		case n > 0:
			r.Handled++
			r.Duplicates += n - 1
		case !dead[id]:
			r.Missing++
		}
	}
	return nil
}
