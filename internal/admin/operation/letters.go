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

// DeadLetter is a dead letter.
type DeadLetter struct {
	runtime.DeadLetter
	// Fields are those of DeadLetter, which JSON would change. Read these.
	Fields Fields
}

func letterOf(l runtime.DeadLetter) DeadLetter {
	letter := DeadLetter{DeadLetter: l, Fields: l.Fields}
	letter.DeadLetter.Fields = nil
	return letter
}

// Selection selects dead letters of a stream. A field with its zero value selects all letters.
type Selection struct {
	Stream evtlog.StreamName
	Group  string
	Key    Key
	IDs    []evtlog.ID
	// After and To bound the ids of the letters, as in an [evtlog.Window].
	After, To evtlog.ID
	// Limit is the largest number of letters. The newest ones count.
	Limit int
}

// ListDeadLetters lists open letters, the newest first. With All it also lists the retried and dropped ones.
//
// If older letters are in an archive that the system lacks, the result has the newer ones, and the error
// wraps [evtlog.ErrUnreachable]. After any other error the result is nil. The same holds for
// [RetryDeadLetters] and [DropDeadLetters].
type ListDeadLetters struct {
	Selection
	All bool
}

// Needs implements [Request].
func (ListDeadLetters) Needs() Right { return Read }

// Run implements [Operation].
func (op ListDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	return op.apply(ctx, sys, op.All, nil)
}

// RetryDeadLetters gives the records of open letters to their groups again, the oldest first. Its result
// is those letters.
type RetryDeadLetters struct {
	Selection
	DryRun bool
}

// Needs implements [Request].
func (op RetryDeadLetters) Needs() Right { return Change.unless(op.DryRun) }

// Run implements [Operation].
func (op RetryDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	if op.DryRun {
		return op.apply(ctx, sys, false, nil)
	}
	return op.apply(ctx, sys, false, retry)
}

// DropDeadLetters marks open letters as done. Its result is those letters.
type DropDeadLetters struct {
	Selection
	DryRun bool
}

// Needs implements [Request].
func (op DropDeadLetters) Needs() Right { return Change.unless(op.DryRun) }

// Run implements [Operation].
func (op DropDeadLetters) Run(ctx context.Context, sys *System) ([]DeadLetter, error) {
	if op.DryRun {
		return op.apply(ctx, sys, false, nil)
	}
	return op.apply(ctx, sys, false, drop)
}

// letterAction retries or drops letters of one group, and notes that in them.
type letterAction func(context.Context, *runtime.Group, []runtime.DeadLetter) error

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

// apply returns the selected letters after the action, which may be nil. all includes the letters that are done.
func (sel Selection) apply(ctx context.Context, sys *System, all bool, action letterAction) ([]DeadLetter, error) {
	return withStream(ctx, sys, sel.Stream, func(s *runtime.Stream) ([]DeadLetter, error) {
		if err := sys.RestoreGroups(ctx, s); err != nil {
			return nil, err
		}
		letters, readErr := sel.read(ctx, s, all, sys.maxLetterBytes())
		if s.Admin().Archive() == nil && errors.Is(readErr, evtlog.ErrUnreachable) {
			readErr = fmt.Errorf("%w: give --server, --data, --nodes or --archive for these older letters", readErr)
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
			result[i] = letterOf(l)
		}
		return result, readErr
	})
}

const (
	// maxServedLetterBytes limits the letters of one operation in a server, whose archive may have more than its memory.
	maxServedLetterBytes = 64 << 20
	// letterOverhead is about the memory of a letter without its fields and its reason.
	letterOverhead = 256
)

func (sys *System) maxLetterBytes() int {
	if sys.Served == nil {
		return math.MaxInt
	}
	return maxServedLetterBytes
}

// selects reports whether the fields other than After and Limit select a letter.
func (sel Selection) selects(l runtime.DeadLetter) bool {
	return (sel.Group == "" || sel.Group == l.Group) && (sel.To.IsZero() || !sel.To.Less(l.ID)) &&
		(len(sel.Key) == 0 || string(sel.Key) == evtlog.Record{Fields: l.Fields}.Key()) &&
		(len(sel.IDs) == 0 || slices.Contains(sel.IDs, l.ID))
}

// read returns the selected letters, also those before an error. A misspelt stream, group or id is
// an error, so that it does not pass for one without open letters.
func (sel Selection) read(ctx context.Context, source *runtime.Stream, all bool, maxBytes int) (letters []runtime.DeadLetter, _ error) {
	unseen := slices.Clone(sel.IDs)
	matched := false
	size := 0
	for l, err := range source.Admin().DeadLetters(ctx) {
		if err != nil {
			return letters, err
		}
		if !sel.After.Less(l.ID) {
			break
		}
		if !sel.selects(l) {
			continue
		}
		matched = true
		unseen = slices.DeleteFunc(unseen, func(id evtlog.ID) bool { return id == l.ID })
		if all || !l.Done() {
			l = withFields(ctx, source, l)
			letters = append(letters, l)
			size += letterOverhead + len(l.Reason) + evtlog.Size(l.Fields)
		}
		if size > maxBytes {
			return nil, fmt.Errorf("the newest %d selected letters have more than the %d bytes that a server reads at once, so nothing was done; select fewer with --to, --group or --limit", len(letters), maxBytes)
		}
		if sel.Limit > 0 && len(letters) == sel.Limit || len(sel.IDs) > 0 && len(unseen) == 0 {
			return letters, nil
		}
	}
	switch {
	case len(unseen) > 0:
		return letters, fmt.Errorf(`letter %s: %w among the selected letters; "evtlog dead ls --all" lists their ids`, unseen[0], ErrNotFound)
	case matched:
		return letters, nil
	}
	return letters, sel.checkNames(ctx, source)
}

// checkNames returns an error if the stream or the group does not exist.
func (sel Selection) checkNames(ctx context.Context, s *runtime.Stream) error {
	if err := CheckKnown(ctx, s); err != nil || sel.Group == "" {
		return err
	}
	_, err := s.Group(sel.Group).Members(ctx)
	return err
}

// withFields completes a truncated letter, if its record can be read.
func withFields(ctx context.Context, source evtlog.Reader, l runtime.DeadLetter) runtime.DeadLetter {
	if l.Truncated {
		for r, err := range source.Read(ctx, evtlog.Window{After: l.Origin.Prev(), To: l.Origin}) {
			l.Fields = r.Fields
			l.Truncated = err != nil
		}
	}
	return l
}

// lettersPerBatch is how many letters share one wait for the stored position of their group.
const lettersPerBatch = 100

// applyInBatches retries or drops letters: group by group, in the order of their records.
func applyInBatches(ctx context.Context, s *runtime.Stream, letters []runtime.DeadLetter, action letterAction) error {
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return err
	}
	slices.SortFunc(letters, func(a, b runtime.DeadLetter) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), a.Origin.Compare(b.Origin))
	})
	for done := 0; done < len(letters); {
		tier.Progress(ctx, fmt.Sprintf("%d of %d letters are done", done, len(letters)))
		batch := firstBatch(letters[done:])
		if err := action(ctx, s.Group(batch[0].Group), batch); err != nil {
			return fmt.Errorf("at least %d of %d letters are done, repeat this for the rest: %w", done, len(letters), err)
		}
		done += len(batch)
	}
	return nil
}

// firstBatch returns the first letters, as far as they belong to one group.
func firstBatch(letters []runtime.DeadLetter) []runtime.DeadLetter {
	n := 1
	for n < min(len(letters), lettersPerBatch) && letters[n].Group == letters[0].Group {
		n++
	}
	return letters[:n]
}
