package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/keyspace"
)

func (a *app) deadCommand() *cobra.Command {
	return parentCommand("dead", "List dead letters, and retry or drop them",
		a.deadListCommand(),
		a.letterCommand("retry", "Give the records of dead letters to their group again",
			"Only the group that failed gets a record, under its original id, the oldest first.\n"+
				"The log does not change. A record that fails again gets a new letter. Without a flag\n"+
				"that selects letters, it retries all open letters of the stream.",
			func(which operation.Selection, dry bool) letterOperation {
				return operation.RetryDeadLetters{Selection: which, DryRun: dry}
			}),
		a.letterCommand("drop", "Close dead letters without another attempt",
			"They stay in the dead stream; \"dead ls --all\" lists them.",
			func(which operation.Selection, dry bool) letterOperation {
				return operation.DropDeadLetters{Selection: which, DryRun: dry}
			}),
	)
}

// letterOperation lists, retries or drops letters.
type letterOperation = operation.Operation[[]operation.DeadLetter]

// selectionFlags declares the argument and the flags that select dead letters. It fills in which before the command runs.
func (a *app) selectionFlags(cmd *cobra.Command, which *operation.Selection) {
	var (
		names         arguments
		key, from, to string
		ids           []string
	)
	a.declareArgs(cmd, &names, "STREAM")
	a.connectionFlags(cmd)
	a.archive.add(cmd, "read older letters from")
	cmd.Flags().StringVar(&which.Group, "group", "", "only the letters of this group")
	keyFlag(cmd, &key, "only the letters of this key")
	cmd.Flags().StringSliceVar(&ids, "id", nil, "only these letters")
	cmd.Flags().StringVar(&from, "from", "", "dead-lettered at or after this time, or a letter's id")
	cmd.Flags().StringVar(&to, "to", "", "dead-lettered at or before this time, or a letter's id")
	cmd.Flags().IntVar(&which.Limit, "limit", 0, "largest number of letters, newest first (0: all)")
	beforeRun(cmd, func() error {
		if err := checkName("group", which.Group, keyspace.CheckGroup); err != nil {
			return err
		}
		var window evtlog.Window
		if err := parseWindow(&window, from, to); err != nil {
			return usage(err)
		}
		if which.Limit < 0 {
			return usage(fmt.Errorf("--limit %d must not be negative", which.Limit))
		}
		for _, text := range ids {
			id, err := evtid.Parse(text)
			if err != nil {
				return usage(fmt.Errorf("--id: %w", err))
			}
			which.IDs = append(which.IDs, id)
		}
		which.Stream = names.stream
		which.Key = operation.Key(key)
		which.After, which.To = window.After, window.To
		return nil
	})
}

// runOnLetters runs an operation, and prints its letters. They may come with an error about older ones.
func (a *app) runOnLetters(ctx context.Context, op letterOperation) error {
	letters, err := execute(ctx, a, op)
	if letters == nil {
		return err
	}
	return errors.Join(a.showLetters(letters), err)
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

func viewLetter(l operation.DeadLetter) letterView {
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
		which operation.Selection
		all   bool
	)
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the dead letters of a stream, the newest first",
		Example: "  evtlog dead ls shop/orders --from yesterday --group mail",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runOnLetters(cmd.Context(), operation.ListDeadLetters{Selection: which, All: all})
		},
	}
	a.selectionFlags(cmd, &which)
	cmd.Flags().BoolVar(&all, "all", false, "also those that were retried or dropped")
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) showLetters(letters []operation.DeadLetter) error {
	return a.list(each(letters, viewLetter), "ID\tGROUP\tATTEMPTS\tSTATE\tREASON\tRECORD", func(w io.Writer) {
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

// letterCommand returns the command "dead retry" or "dead drop".
func (a *app) letterCommand(use, short, long string, newOperation func(which operation.Selection, dry bool) letterOperation) *cobra.Command {
	var (
		which operation.Selection
		yes   bool
	)
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long,
		Example: "  evtlog dead " + use + " shop/orders --group mail --dry-run\n  evtlog dead " + use + " shop/orders --group mail --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runOnLetters(cmd.Context(), newOperation(which, !yes))
		},
	}
	a.selectionFlags(cmd, &which)
	confirm(cmd, &yes, "closes dead letters")
	a.outputFlag(cmd, "table")
	return cmd
}
