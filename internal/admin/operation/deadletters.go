package operation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime"
)

// DeadLetter is the JSON-safe form of a [runtime.DeadLetter], which describes a record that a
// consumer group has given up on. A dead letter is "open" until it is retried or dropped.
type DeadLetter struct {
	runtime.DeadLetter
	// Fields replaces the embedded Fields, whose default JSON encoding would corrupt binary values.
	Fields Fields
}

func newDeadLetter(l runtime.DeadLetter) DeadLetter {
	letter := DeadLetter{DeadLetter: l, Fields: l.Fields}
	letter.DeadLetter.Fields = nil
	return letter
}

// Selection selects dead letters of Stream. All other fields are filters, which are ignored if
// zero.
type Selection struct {
	Stream evtlog.StreamName
	Group  string
	Key    Key
	// IDs contains IDs of dead letters or of their original records.
	IDs []evtlog.ID
	// After (exclusive) and To (inclusive) bound the IDs of the dead letters.
	After, To evtlog.ID
	// Limit restricts the selection to this many of the newest matches.
	Limit int
}

// ListDeadLetters lists open dead letters, newest first. If All is set, it includes retried and
// dropped ones.
//
// If older dead letters are in an archive that the System cannot access, Run returns the newer ones
// with an error that wraps [evtlog.ErrUnreachable]. After any other error the result is nil. The
// same applies to [RetryDeadLetters] and [DropDeadLetters].
type ListDeadLetters struct {
	Selection
	All bool
}

// Needs implements [Request].
func (ListDeadLetters) Needs() Permission { return Read }

// Run implements [Operation].
func (op ListDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	return op.apply(ctx, sys, op.All, nil)
}

// RetryDeadLetters redelivers the records of the selected open dead letters to their groups, oldest
// first, and returns these dead letters.
type RetryDeadLetters struct {
	Selection
	DryRun bool
}

// Needs implements [Request].
func (op RetryDeadLetters) Needs() Permission { return Change.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op RetryDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	if op.DryRun {
		return op.apply(ctx, sys, false, nil)
	}
	return op.apply(ctx, sys, false, retry)
}

// DropDeadLetters closes the selected open dead letters without a retry, and returns them.
type DropDeadLetters struct {
	Selection
	DryRun bool
}

// Needs implements [Request].
func (op DropDeadLetters) Needs() Permission { return Change.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op DropDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	if op.DryRun {
		return op.apply(ctx, sys, false, nil)
	}
	return op.apply(ctx, sys, false, drop)
}

// deadLetterAction retries or drops dead letters of one group, and updates their state in the
// slice.
type deadLetterAction func(context.Context, *runtime.Group, []runtime.DeadLetter) error

func retry(ctx context.Context, g *runtime.Group, letters []runtime.DeadLetter) error {
	err := g.Retry(ctx, letters...)
	for i := range letters {
		letters[i].Retried = err == nil
	}
	return err
}

func drop(ctx context.Context, g *runtime.Group, letters []runtime.DeadLetter) error {
	for i, l := range letters {
		if err := g.Drop(ctx, l); err != nil {
			return err
		}
		letters[i].Dropped = true
	}
	return nil
}

// apply reads the selected dead letters, applies action unless it is nil, and returns them. If all
// is true, retried and dropped dead letters are included.
func (sel Selection) apply(ctx context.Context, sys *System, all bool, action deadLetterAction) ([]DeadLetter, error) {
	return withStream(ctx, sys, sel.Stream, func(s *runtime.Stream) ([]DeadLetter, error) {
		if err := sys.RestoreGroups(ctx, s); err != nil {
			return nil, err
		}
		letters, readErr := sel.read(ctx, s, all, sys.maxDeadLetterBytes())
		if s.Admin().Archive() == nil && errors.Is(readErr, evtlog.ErrUnreachable) {
			readErr = fmt.Errorf("%w (for older dead letters, use --server, --data, --nodes or --archive)", readErr)
		} else if readErr != nil {
			return nil, readErr
		}
		if action != nil {
			if err := applyInBatches(ctx, s, letters, action); err != nil {
				return nil, err
			}
		}
		result := make([]DeadLetter, len(letters))
		for i, l := range letters {
			result[i] = newDeadLetter(l)
		}
		return result, readErr
	})
}

const (
	// maxServedDeadLetterBytes limits how much one operation loads into a server, because the
	// archive may contain more dead letters than fit in memory.
	maxServedDeadLetterBytes = 64 << 20
	// deadLetterOverhead estimates the bytes that a dead letter occupies apart from its fields and
	// reason.
	deadLetterOverhead = 256
)

func (sys *System) maxDeadLetterBytes() int {
	if sys.Served == nil {
		return math.MaxInt
	}
	return maxServedDeadLetterBytes
}

// matches reports whether a dead letter passes the filters. The caller applies After and Limit.
func (sel Selection) matches(l runtime.DeadLetter) bool {
	groupMatches := sel.Group == "" || sel.Group == l.Group
	inRange := sel.To.IsZero() || !sel.To.Less(l.ID)
	keyMatches := len(sel.Key) == 0 || string(sel.Key) == evtlog.Record{Fields: l.Fields}.Key()
	if !groupMatches || !inRange || !keyMatches {
		return false
	}
	return len(sel.IDs) == 0 || slices.Contains(sel.IDs, l.ID) || slices.Contains(sel.IDs, l.Origin)
}

// read returns the selected dead letters, newest first. After a read error it also returns those
// found so far. An unknown stream, group or ID is an error, so that a typo does not look like an
// empty result.
func (sel Selection) read(ctx context.Context, source *runtime.Stream, all bool, maxBytes int) (letters []runtime.DeadLetter, _ error) {
	unseen := slices.Clone(sel.IDs)
	// A record can have a dead letter in each group, so only a dead letter's own ID ends the search.
	sel.IDs = slices.Clone(sel.IDs)
	matched := false
	size := 0
	for l, err := range source.Admin().DeadLetters(ctx) {
		if err != nil {
			return letters, err
		}
		if !sel.After.Less(l.ID) {
			break
		}
		if !sel.matches(l) {
			continue
		}
		matched = true
		unseen = slices.DeleteFunc(unseen, func(id evtlog.ID) bool { return id == l.ID || id == l.Origin })
		searchedIDs := len(sel.IDs)
		sel.IDs = slices.DeleteFunc(sel.IDs, func(id evtlog.ID) bool { return id == l.ID })
		if all || !l.Done() {
			l = withFields(ctx, source, l)
			letters = append(letters, l)
			size += deadLetterOverhead + len(l.Reason) + evtlog.Size(l.Fields)
		}
		if size > maxBytes {
			return nil, fmt.Errorf("selection is too large, so nothing was changed: the newest %d dead letters exceed the server's limit of %d bytes; select fewer with --to, --group or --limit", len(letters), maxBytes)
		}
		reachedLimit := sel.Limit > 0 && len(letters) == sel.Limit
		foundAllIDs := searchedIDs > 0 && len(sel.IDs) == 0
		if reachedLimit || foundAllIDs {
			return letters, nil
		}
	}
	switch {
	case len(unseen) > 0:
		return letters, fmt.Errorf(`dead letter %s %w in the selection; run "evtlog dead list %s --all" to see the IDs`, unseen[0], ErrNotFound, sel.Stream)
	case matched:
		return letters, nil
	}
	return letters, sel.checkNames(ctx, source)
}

// checkNames returns an error if the stream or the group does not exist.
func (sel Selection) checkNames(ctx context.Context, s *runtime.Stream) error {
	if err := CheckExists(ctx, s); err != nil {
		return err
	}
	if sel.Group == "" {
		return nil
	}
	_, err := s.Group(sel.Group).Members(ctx)
	return err
}

// withFields fills in the fields of a truncated dead letter from the original record, if that
// record is still readable.
func withFields(ctx context.Context, source evtlog.Reader, l runtime.DeadLetter) runtime.DeadLetter {
	if l.Truncated {
		for r, err := range source.Read(ctx, evtlog.Window{After: l.Origin.Prev(), To: l.Origin}) {
			l.Fields = r.Fields
			l.Truncated = err != nil
		}
	}
	return l
}

// deadLettersPerBatch is the number of dead letters that share one wait for their group's position
// to be archived.
const deadLettersPerBatch = 100

// applyInBatches sorts the dead letters by group and original record ID, and applies action to each
// batch.
func applyInBatches(ctx context.Context, s *runtime.Stream, letters []runtime.DeadLetter, action deadLetterAction) error {
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return err
	}
	slices.SortFunc(letters, func(a, b runtime.DeadLetter) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), a.Origin.Compare(b.Origin))
	})
	for done := 0; done < len(letters); {
		tier.Progress(ctx, fmt.Sprintf("processed %d of %d dead letters", done, len(letters)))
		batch := firstBatch(letters[done:])
		if err := action(ctx, s.Group(batch[0].Group), batch); err != nil {
			return fmt.Errorf("stopped after at least %d of %d dead letters (running the command again processes the rest): %w", done, len(letters), err)
		}
		done += len(batch)
	}
	return nil
}

// firstBatch returns the longest prefix that belongs to one group, up to deadLettersPerBatch
// entries.
func firstBatch(letters []runtime.DeadLetter) []runtime.DeadLetter {
	n := 1
	for n < min(len(letters), deadLettersPerBatch) && letters[n].Group == letters[0].Group {
		n++
	}
	return letters[:n]
}
