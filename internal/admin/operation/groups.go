package operation

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// Group describes a consumer group's lag and its consumers.
type Group struct {
	runtime.Lag
	Members []runtime.Member
	// HasArchive reports whether the operation had access to an archive, which is needed to count
	// trimmed records.
	HasArchive bool
}

// ListGroups describes the groups of a stream.
type ListGroups struct{ Stream evtlog.StreamName }

// Needs implements [Request].
func (ListGroups) Needs() Permission { return Read }

// Run implements [Operation].
func (op ListGroups) Run(ctx context.Context, sys *System) ([]Group, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) ([]Group, error) { return listGroups(ctx, s) })
}

// DescribeGroup describes one group.
type DescribeGroup struct {
	Stream evtlog.StreamName
	Group  string
}

// Needs implements [Request].
func (DescribeGroup) Needs() Permission { return Read }

// Run implements [Operation].
func (op DescribeGroup) Run(ctx context.Context, sys *System) (Group, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Group, error) { return findGroup(ctx, s, op.Group) })
}

// ReadLags returns the lag of each group. If Redis contains no groups, [runtime.Admin.Lags]
// restores them from the archive and may publish the archive's watermark, so ReadLags first
// verifies that the archive is the right one.
func ReadLags(ctx context.Context, s *runtime.Stream) ([]runtime.Lag, error) {
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return nil, err
	}
	if info.Groups == 0 {
		if err := s.Admin().CheckArchive(ctx); err != nil {
			return nil, err
		}
	}
	return s.Admin().Lags(ctx)
}

// readExistingLags is like ReadLags, but returns an error if the stream does not exist.
func readExistingLags(ctx context.Context, s *runtime.Stream) ([]runtime.Lag, error) {
	lags, err := ReadLags(ctx, s)
	if err != nil {
		return lags, err
	}
	if len(lags) == 0 {
		return lags, CheckExists(ctx, s)
	}
	return lags, nil
}

func listGroups(ctx context.Context, s *runtime.Stream) ([]Group, error) {
	lags, err := readExistingLags(ctx, s)
	if err != nil {
		return nil, err
	}
	groups := make([]Group, len(lags))
	for i, lag := range lags {
		groups[i], err = describeGroup(ctx, s, lag)
		if err != nil {
			return nil, err
		}
	}
	return groups, nil
}

func findGroup(ctx context.Context, s *runtime.Stream, name string) (Group, error) {
	lags, err := readExistingLags(ctx, s)
	if err != nil {
		return Group{}, err
	}
	i := slices.IndexFunc(lags, func(l runtime.Lag) bool { return l.Group == name })
	if i < 0 {
		return Group{}, fmt.Errorf("group %q %w in stream %s; check the name, or start a consumer to create the group", name, ErrNotFound, s.Name())
	}
	return describeGroup(ctx, s, lags[i])
}

func describeGroup(ctx context.Context, s *runtime.Stream, lag runtime.Lag) (Group, error) {
	members, err := s.Group(lag.Group).Members(ctx)
	return Group{Lag: lag, Members: members, HasArchive: s.Admin().Archive() != nil}, err
}

// SetPaused pauses or resumes a group in every process, and returns the value of Paused.
type SetPaused struct {
	Stream evtlog.StreamName
	Group  string
	Paused bool
}

// Needs implements [Request].
func (SetPaused) Needs() Permission { return Change }

// Run implements [Operation].
func (op SetPaused) Run(ctx context.Context, sys *System) (bool, error) {
	return op.Paused, sys.Visit(ctx, op.Stream, func(s *runtime.Stream) error {
		if op.Paused {
			return s.Group(op.Group).Pause(ctx)
		}
		return s.Group(op.Group).Resume(ctx)
	})
}

// Seek moves a group so that delivery continues after the ID To.
type Seek struct {
	Stream evtlog.StreamName
	Group  string
	To     evtlog.ID
	DryRun bool
}

// Needs implements [Request].
func (op Seek) Needs() Permission { return Change.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op Seek) Run(ctx context.Context, sys *System) (runtime.SeekReport, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (runtime.SeekReport, error) {
		if err := s.Admin().CheckArchive(ctx); err != nil {
			return runtime.SeekReport{}, err
		}
		if op.DryRun {
			return s.Group(op.Group).PlanSeek(ctx, op.To)
		}
		return s.Group(op.Group).Seek(ctx, op.To)
	})
}

// DeleteGroup deletes a group and returns its state before the deletion.
type DeleteGroup struct {
	Stream evtlog.StreamName
	Group  string
	DryRun bool
}

// Needs implements [Request].
func (op DeleteGroup) Needs() Permission { return Change.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op DeleteGroup) Run(ctx context.Context, sys *System) (Group, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Group, error) {
		group, err := findGroup(ctx, s, op.Group)
		if err != nil {
			return group, err
		}
		if op.DryRun {
			return group, nil
		}
		return group, s.Group(op.Group).Delete(ctx)
	})
}

// RemoveMember removes a consumer from a group, transfers its pending records to Successor, and
// returns their number. An empty Successor selects the most recently active other consumer. See
// [runtime.Group.RemoveMember].
type RemoveMember struct {
	Stream                   evtlog.StreamName
	Group, Member, Successor string
	MinIdle                  time.Duration
}

// Needs implements [Request].
func (RemoveMember) Needs() Permission { return Change }

// Run implements [Operation].
func (op RemoveMember) Run(ctx context.Context, sys *System) (int64, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (int64, error) {
		if err := sys.RestoreGroups(ctx, s); err != nil {
			return 0, err
		}
		members, err := s.Group(op.Group).Members(ctx)
		if err != nil {
			return 0, err
		}
		successor, err := op.chooseSuccessor(members)
		if err != nil {
			return 0, err
		}
		return s.Group(op.Group).RemoveMember(ctx, op.Member, successor, op.MinIdle)
	})
}

// chooseSuccessor returns the consumer that receives the pending records, or "" if the group has no
// other consumer. It returns an error if Member or Successor is not in the group.
func (op RemoveMember) chooseSuccessor(members []runtime.Member) (string, error) {
	slices.SortFunc(members, func(a, b runtime.Member) int { return cmp.Compare(a.Idle, b.Idle) })
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	for _, name := range []string{op.Member, cmp.Or(op.Successor, op.Member)} {
		if !slices.Contains(names, name) {
			slices.Sort(names)
			return "", fmt.Errorf("consumer %q %w in group %q of stream %s (consumers: %s)", name, ErrNotFound, op.Group, op.Stream, cmp.Or(strings.Join(names, ", "), "none"))
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == op.Member })
	if op.Successor != "" || len(names) == 0 {
		return op.Successor, nil
	}
	return names[0], nil
}

// Pending is the JSON-safe form of a [runtime.PendingRecord], with the name of its group.
type Pending struct {
	Group             string
	ID                evtlog.ID
	Fields            Fields
	Member            string
	Retried           bool
	Attempts          int
	LastError         string
	FailedAt, NextTry time.Time
	Behind            evtlog.ID
}

// ListPending lists the records that have been delivered but not acknowledged, group by group, in
// the order of [runtime.Group.Pending]. Group, Key and Limit are optional filters.
type ListPending struct {
	Stream evtlog.StreamName
	Group  string
	Key    Key
	// Limit is the largest number of records of each group.
	Limit int
}

// Needs implements [Request].
func (ListPending) Needs() Permission { return Read }

// Run implements [Operation]. It warns if Limit has left records out.
func (op ListPending) Run(ctx context.Context, sys *System) ([]Pending, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (all []Pending, _ error) {
		groups, err := op.groups(ctx, s)
		if err != nil {
			return nil, err
		}
		for _, name := range groups {
			list, more, err := op.read(ctx, s.Group(name))
			if err != nil {
				return nil, err
			}
			if more {
				sys.warnings.add("group %s has more than %d pending records; filter with --key, or raise --limit", name, op.Limit)
			}
			all = append(all, list...)
		}
		return all, nil
	})
}

func (op ListPending) groups(ctx context.Context, s *runtime.Stream) (names []string, _ error) {
	if op.Group != "" {
		return []string{op.Group}, s.Admin().CheckArchive(ctx)
	}
	lags, err := readExistingLags(ctx, s)
	for _, lag := range lags {
		names = append(names, lag.Group)
	}
	return names, err
}

func (op ListPending) read(ctx context.Context, g *runtime.Group) (list []Pending, more bool, _ error) {
	for p, err := range g.Pending(ctx) {
		switch {
		case err != nil:
			return nil, false, err
		case len(op.Key) > 0 && string(op.Key) != p.Key():
			continue
		case op.Limit > 0 && len(list) == op.Limit:
			return list, true, nil
		}
		list = append(list, Pending{
			Group: g.Name(), ID: p.ID, Fields: p.Fields, Member: p.Member, Retried: p.Retried, Attempts: p.Attempts,
			LastError: p.LastError, FailedAt: p.FailedAt, NextTry: p.NextTry, Behind: p.Behind,
		})
	}
	return list, false, nil
}

// RetryNow requests the next attempt for a pending record without waiting for its backoff, and
// returns the record's ID. See [runtime.Group.RetryNow].
type RetryNow struct {
	Stream evtlog.StreamName
	Group  string
	Record evtlog.ID
}

// Needs implements [Request].
func (RetryNow) Needs() Permission { return Change }

// Run implements [Operation].
func (op RetryNow) Run(ctx context.Context, sys *System) (evtlog.ID, error) {
	return op.Record, sys.Visit(ctx, op.Stream, func(s *runtime.Stream) error { return s.Group(op.Group).RetryNow(ctx, op.Record) })
}

// DeadLetterNow gives up on a pending record and returns the new dead letter. See
// [runtime.Group.DeadLetterNow].
type DeadLetterNow struct {
	Stream evtlog.StreamName
	Group  string
	Record evtlog.ID
}

// Needs implements [Request].
func (DeadLetterNow) Needs() Permission { return Change }

// Run implements [Operation].
func (op DeadLetterNow) Run(ctx context.Context, sys *System) (DeadLetter, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (DeadLetter, error) {
		if err := s.Admin().CheckArchive(ctx); err != nil {
			return DeadLetter{}, err
		}
		letter, err := s.Group(op.Group).DeadLetterNow(ctx, op.Record)
		return newDeadLetter(letter), err
	})
}
