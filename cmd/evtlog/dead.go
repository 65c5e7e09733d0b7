package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/internal/recordjson"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) deadCommand() *cobra.Command {
	return group("dead", "List dead letters, and retry or drop them",
		a.deadListCommand(),
		a.letterCommand("retry", "Give the records of dead letters to their group again",
			"Only the group that failed gets a record, under its original id, the oldest first.\n"+
				"The log does not change. A record that fails again gets a new letter.",
			func(ctx context.Context, g *runtime.Group, letters []runtime.DeadLetter) error {
				err := g.Retry(ctx, letters...)
				for i := range letters {
					letters[i].Retried = err == nil
				}
				return err
			}),
		a.letterCommand("drop", "Mark dead letters as done without another attempt",
			"They stay in the dead stream; \"dead ls --all\" lists them.",
			func(ctx context.Context, g *runtime.Group, letters []runtime.DeadLetter) error {
				for i, l := range letters {
					if err := g.Drop(ctx, l); err != nil {
						return err
					}
					letters[i].Dropped = true
				}
				return nil
			}),
	)
}

// deadFlags select from the dead letters of a stream.
type deadFlags struct {
	names           arguments
	join            joinFlags
	group, from, to string
	key             string
	ids             []string
	limit           int
	window          evtlog.Window
}

func (f *deadFlags) add(a *app, cmd *cobra.Command) {
	a.take(cmd, &f.names, "STREAM")
	f.join.addWithData(cmd, "read older letters from", datadir.Command)
	cmd.Flags().StringVar(&f.group, "group", "", "only the letters of this group")
	keyFlag(cmd, &f.key, "only the letters of this key")
	cmd.Flags().StringSliceVar(&f.ids, "id", nil, "only these letters")
	cmd.Flags().StringVar(&f.from, "from", "", "dead-lettered at or after this time, or a letter's id")
	cmd.Flags().StringVar(&f.to, "to", "", "dead-lettered at or before this time, or a letter's id")
	cmd.Flags().IntVar(&f.limit, "limit", 0, "largest number of letters, newest first (0: all)")
	before(cmd, func() error {
		if err := named("group", f.group, keyspace.CheckGroup); err != nil {
			return err
		}
		if err := parseWindow(&f.window, f.from, f.to); err != nil {
			return usage(err)
		}
		if f.limit < 0 {
			return usage(fmt.Errorf("--limit %d must not be negative", f.limit))
		}
		return nil
	})
}

// selects reports whether the flags other than --from and --limit select a letter.
func (f *deadFlags) selects(l runtime.DeadLetter) bool {
	return (f.group == "" || f.group == l.Group) && (f.window.To.IsZero() || !f.window.To.Less(l.ID)) &&
		(f.key == "" || f.key == evtlog.Record{Fields: l.Fields}.Key()) &&
		(len(f.ids) == 0 || slices.Contains(f.ids, l.ID.String()))
}

// with calls do with the stream and its selected letters, the newest first. all includes letters that were
// retried or dropped before. If older letters need the archive, do gets the others first.
func (f *deadFlags) with(ctx context.Context, a *app, all bool, do func(*runtime.Stream, []runtime.DeadLetter) error) error {
	return a.withStream(ctx, f.names.stream, &f.join, func(s *runtime.Stream) error {
		letters, err := f.read(ctx, s, all)
		if s.Admin().Archive() == nil && errors.Is(err, evtlog.ErrUnreachable) {
			return errors.Join(do(s, letters), fmt.Errorf("older letters are in the archive only; give --nodes, or use the console, or stop the server and give --data or --archive: %w", err))
		}
		if err != nil {
			return err
		}
		return do(s, letters)
	})
}

// read returns the selected letters, also those before an error. A misspelt stream, group or id is
// an error, so that it does not pass for one without open letters.
func (f *deadFlags) read(ctx context.Context, source *runtime.Stream, all bool) ([]runtime.DeadLetter, error) {
	letters, unseen, matched := []runtime.DeadLetter{}, slices.Clone(f.ids), false
	for l, err := range source.Admin().DeadLetters(ctx) {
		if err != nil {
			return letters, err
		}
		if !f.window.After.Less(l.ID) {
			break
		}
		if !f.selects(l) {
			continue
		}
		matched, unseen = true, slices.DeleteFunc(unseen, func(id string) bool { return id == l.ID.String() })
		if all || !l.Done() {
			letters = append(letters, withFields(ctx, source, l))
		}
		if f.limit > 0 && len(letters) == f.limit || len(f.ids) > 0 && len(unseen) == 0 {
			return letters, nil
		}
	}
	switch {
	case len(unseen) > 0:
		return letters, fmt.Errorf(`--id %s: %w among the selected letters; "dead ls --all" lists their ids`, unseen[0], errNotFound)
	case matched:
		return letters, nil
	}
	return letters, f.checkNames(ctx, source)
}

// checkNames returns an error if the stream or the group does not exist.
func (f *deadFlags) checkNames(ctx context.Context, s *runtime.Stream) error {
	if err := checkKnown(ctx, s); err != nil || f.group == "" {
		return err
	}
	_, err := s.Group(f.group).Members(ctx)
	return err
}

// withFields completes a truncated letter, if its record can be read.
func withFields(ctx context.Context, source evtlog.Reader, l runtime.DeadLetter) runtime.DeadLetter {
	if l.Truncated {
		for r, err := range source.Read(ctx, evtlog.Window{After: l.Origin.Prev(), To: l.Origin}) {
			l.Fields, l.Truncated = r.Fields, err != nil
		}
	}
	return l
}

// letterView is a dead letter as the commands print it.
type letterView struct {
	// Record has the id and time of the letter, and the fields of the original record.
	recordjson.Record
	Group    string   `json:"group"`
	Attempts int      `json:"attempts"`
	Reason   string   `json:"reason"`
	First    string   `json:"first_failed"`
	Last     string   `json:"last_failed"`
	Origin   evtid.ID `json:"origin"`
	// State is open, retried or dropped.
	State string `json:"state"`
}

func viewLetter(l runtime.DeadLetter) letterView {
	v := letterView{
		Record: recordjson.Of(evtlog.Record{ID: l.ID, Fields: l.Fields}),
		Group:  l.Group, Attempts: l.Attempts, Reason: l.Reason, First: l.First, Last: l.Last,
		Origin: l.Origin, State: "open",
	}
	switch {
	case l.Dropped:
		v.State = "dropped"
	case l.Retried:
		v.State = "retried"
	}
	return v
}

func (a *app) deadListCommand() *cobra.Command {
	var (
		which deadFlags
		all   bool
	)
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the dead letters of a stream, the newest first",
		Example: "  evtlog dead ls shop/orders --from yesterday --group mail",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return which.with(cmd.Context(), a, all, func(_ *runtime.Stream, letters []runtime.DeadLetter) error {
				return a.showLetters(letters)
			})
		},
	}
	which.add(a, cmd)
	cmd.Flags().BoolVar(&all, "all", false, "also those that were retried or dropped")
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) showLetters(letters []runtime.DeadLetter) error {
	return a.list(each(letters, viewLetter), "LETTER\tGROUP\tATTEMPTS\tSTATE\tREASON\tRECORD", func(w io.Writer) {
		for _, l := range letters {
			fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\n", idAndTime(l.ID), l.Group, l.Attempts, viewLetter(l).State, shortened(l.Reason), fieldsText(l.Fields))
		}
	})
}

// shortened returns a reason for a table: at most 60 bytes, and quoted so that a terminal
// takes all of it for text.
func shortened(reason string) string {
	const longest = 60
	if len(reason) > longest {
		reason = strings.ToValidUTF8(reason[:longest], "") + "…"
	}
	return fmt.Sprintf("%q", reason)
}

// letterAction retries or drops letters of one group, and notes that in them.
type letterAction func(context.Context, *runtime.Group, []runtime.DeadLetter) error

// letterCommand returns the command "dead retry" or "dead drop", which calls apply for the
// selected letters.
func (a *app) letterCommand(use, short, long string, apply letterAction) *cobra.Command {
	var (
		which    deadFlags
		dry, yes bool
	)
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long,
		Example: "  evtlog dead " + use + " shop/orders --group mail --dry-run\n  evtlog dead " + use + " shop/orders --group mail --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dry == yes {
				return usage(fmt.Errorf("%s closes dead letters: give --yes to do it, or --dry-run to see which letters that would be", use))
			}
			return which.with(cmd.Context(), a, false, func(s *runtime.Stream, letters []runtime.DeadLetter) error {
				if dry {
					return a.showLetters(letters)
				}
				if err := a.applyAll(cmd.Context(), s, letters, apply); err != nil {
					return err
				}
				return a.showLetters(letters)
			})
		},
	}
	which.add(a, cmd)
	cmd.Flags().BoolVar(&dry, "dry-run", false, "change nothing, and list the letters")
	cmd.Flags().BoolVar(&yes, "yes", false, "do it")
	a.outputFlag(cmd, "table")
	return cmd
}

// lettersPerBatch is how many letters share one wait for the stored position of their group.
const lettersPerBatch = 100

// applyAll retries or drops letters: group by group, in the order of their records.
func (a *app) applyAll(ctx context.Context, s *runtime.Stream, letters []runtime.DeadLetter, apply letterAction) error {
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return err
	}
	progress := a.progress()
	defer progress.stop()
	slices.SortFunc(letters, func(a, b runtime.DeadLetter) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), a.Origin.Compare(b.Origin))
	})
	for done := 0; done < len(letters); {
		progress.say("%d of %d letters are done", done, len(letters))
		batch := firstBatch(letters[done:])
		if err := apply(ctx, s.Group(batch[0].Group), batch); err != nil {
			return fmt.Errorf("at least %d of %d letters are done, run the command again for the rest: %w", done, len(letters), err)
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
