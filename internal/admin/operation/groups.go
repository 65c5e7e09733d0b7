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

// Group describes a group.
type Group struct {
	runtime.Lag
	Members []runtime.Member
	// HasArchive is false if the operation saw no archive, and so could not count archived records.
	HasArchive bool
}

// ListGroups describes the groups of a stream.
type ListGroups struct{ Stream evtlog.StreamName }

// Needs implements [Request].
func (ListGroups) Needs() Right { return Read }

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
func (DescribeGroup) Needs() Right { return Read }

// Run implements [Operation].
func (op DescribeGroup) Run(ctx context.Context, sys *System) (Group, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Group, error) { return findGroup(ctx, s, op.Group) })
}

// ReadLags is [runtime.Admin.Lags]. It checks the archive first if Redis has no group, because Lags then
// restores the groups from the archive, and may publish its watermark.
func ReadLags(ctx context.Context, s *runtime.Stream) ([]runtime.Lag, error) {
	info, err := s.Admin().Info(ctx)
	if err == nil && info.Groups == 0 {
		err = s.Admin().CheckArchive(ctx)
	}
	if err != nil {
		return nil, err
	}
	return s.Admin().Lags(ctx)
}

// knownLags is ReadLags, with an error for a stream that does not exist.
func knownLags(ctx context.Context, s *runtime.Stream) ([]runtime.Lag, error) {
	lags, err := ReadLags(ctx, s)
	if err == nil && len(lags) == 0 {
		err = CheckKnown(ctx, s)
	}
	return lags, err
}

func listGroups(ctx context.Context, s *runtime.Stream) ([]Group, error) {
	lags, err := knownLags(ctx, s)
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
	lags, err := knownLags(ctx, s)
	if err != nil {
		return Group{}, err
	}
	i := slices.IndexFunc(lags, func(l runtime.Lag) bool { return l.Group == name })
	if i < 0 {
		return Group{}, fmt.Errorf("group %s of stream %s: %w; it is created by its first consumer", name, s.Name(), ErrNotFound)
	}
	return describeGroup(ctx, s, lags[i])
}

func describeGroup(ctx context.Context, s *runtime.Stream, lag runtime.Lag) (Group, error) {
	members, err := s.Group(lag.Group).Members(ctx)
	return Group{Lag: lag, Members: members, HasArchive: s.Admin().Archive() != nil}, err
}

// SetPaused pauses or resumes a group in every process. Its result is Paused.
type SetPaused struct {
	Stream evtlog.StreamName
	Group  string
	Paused bool
}

// Needs implements [Request].
func (SetPaused) Needs() Right { return Change }

// Run implements [Operation].
func (op SetPaused) Run(ctx context.Context, sys *System) (bool, error) {
	return op.Paused, sys.Visit(ctx, op.Stream, func(s *runtime.Stream) error {
		if op.Paused {
			return s.Group(op.Group).Pause(ctx)
		}
		return s.Group(op.Group).Resume(ctx)
	})
}

// Seek moves a group, so that it continues after the id To.
type Seek struct {
	Stream evtlog.StreamName
	Group  string
	To     evtlog.ID
	DryRun bool
}

// Needs implements [Request].
func (op Seek) Needs() Right { return Change.unless(op.DryRun) }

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

// DeleteGroup deletes a group. Its result is the group as it was.
type DeleteGroup struct {
	Stream evtlog.StreamName
	Group  string
	DryRun bool
}

// Needs implements [Request].
func (op DeleteGroup) Needs() Right { return Change.unless(op.DryRun) }

// Run implements [Operation].
func (op DeleteGroup) Run(ctx context.Context, sys *System) (Group, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Group, error) {
		group, err := findGroup(ctx, s, op.Group)
		if err != nil || op.DryRun {
			return group, err
		}
		return group, s.Group(op.Group).Delete(ctx)
	})
}

// RemoveMember is [runtime.Group.RemoveMember]. An empty Successor is the member that was active last.
// Its result counts the transferred pending records.
type RemoveMember struct {
	Stream                   evtlog.StreamName
	Group, Member, Successor string
	MinIdle                  time.Duration
}

// Needs implements [Request].
func (RemoveMember) Needs() Right { return Change }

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

// chooseSuccessor returns "" if no other member exists. It is an error if the group lacks one of the
// named members, because the name may be misspelt.
func (op RemoveMember) chooseSuccessor(members []runtime.Member) (string, error) {
	slices.SortFunc(members, func(a, b runtime.Member) int { return cmp.Compare(a.Idle, b.Idle) })
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	for _, name := range []string{op.Member, cmp.Or(op.Successor, op.Member)} {
		if !slices.Contains(names, name) {
			slices.Sort(names)
			return "", fmt.Errorf("member %s of group %s of stream %s: %w; its members are: %s", name, op.Group, op.Stream, ErrNotFound, cmp.Or(strings.Join(names, ", "), "none"))
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == op.Member })
	if op.Successor != "" || len(names) == 0 {
		return op.Successor, nil
	}
	return names[0], nil
}

// Pending is a [runtime.PendingRecord] of a group.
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

// ListPending lists the records that groups have read and not finished, group by group, in the order
// of [runtime.Group.Pending]. Group, Key and Limit may have their zero value, which selects all records.
type ListPending struct {
	Stream evtlog.StreamName
	Group  string
	Key    Key
	// Limit is the largest number of records of each group.
	Limit int
}

// Needs implements [Request].
func (ListPending) Needs() Right { return Read }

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
				sys.warnings.add("group %s has more than %d pending records; give --key, or a higher --limit", name, op.Limit)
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
	lags, err := knownLags(ctx, s)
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

// RetryNow is [runtime.Group.RetryNow]. Its result is Record.
type RetryNow struct {
	Stream evtlog.StreamName
	Group  string
	Record evtlog.ID
}

// Needs implements [Request].
func (RetryNow) Needs() Right { return Change }

// Run implements [Operation].
func (op RetryNow) Run(ctx context.Context, sys *System) (evtlog.ID, error) {
	return op.Record, sys.Visit(ctx, op.Stream, func(s *runtime.Stream) error { return s.Group(op.Group).RetryNow(ctx, op.Record) })
}

// DeadLetterNow is [runtime.Group.DeadLetterNow]. Its result is the new letter.
type DeadLetterNow struct {
	Stream evtlog.StreamName
	Group  string
	Record evtlog.ID
}

// Needs implements [Request].
func (DeadLetterNow) Needs() Right { return Change }

// Run implements [Operation].
func (op DeadLetterNow) Run(ctx context.Context, sys *System) (DeadLetter, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (DeadLetter, error) {
		if err := s.Admin().CheckArchive(ctx); err != nil {
			return DeadLetter{}, err
		}
		letter, err := s.Group(op.Group).DeadLetterNow(ctx, op.Record)
		return letterOf(letter), err
	})
}
