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
		a.deadActionCommand("retry", "Give the records of dead letters to their group again",
			"Only the group that failed gets a record, under its original id, the oldest first.\n"+
				"The log does not change. A record that fails again gets a new dead letter. Without a flag\n"+
				"that selects dead letters, it retries all open dead letters of the stream.",
			func(selection operation.Selection, dry bool) deadLetterOperation {
				return operation.RetryDeadLetters{Selection: selection, DryRun: dry}
			}),
		a.deadActionCommand("drop", "Close dead letters without another attempt",
			"They stay in the dead-letter stream; \"dead ls --all\" lists them.",
			func(selection operation.Selection, dry bool) deadLetterOperation {
				return operation.DropDeadLetters{Selection: selection, DryRun: dry}
			}),
	)
}

// deadLetterOperation is an operation that lists, retries or drops dead letters.
type deadLetterOperation = operation.Operation[[]operation.DeadLetter]

// addSelectionFlags declares the argument and flags that select dead letters. Their values are
// stored in selection before the command runs.
func (a *app) addSelectionFlags(cmd *cobra.Command, selection *operation.Selection) {
	var (
		names         arguments
		key, from, to string
		ids           []string
	)
	a.declareArgs(cmd, &names, "STREAM")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "read older dead letters from")
	cmd.Flags().StringVar(&selection.Group, "group", "", "only the dead letters of this group")
	addKeyFlag(cmd, &key, "only the dead letters of this key")
	cmd.Flags().StringSliceVar(&ids, "id", nil, "only these dead letters")
	cmd.Flags().StringVar(&from, "from", "", "dead-lettered at or after this time, or a dead letter's id")
	cmd.Flags().StringVar(&to, "to", "", "dead-lettered at or before this time, or a dead letter's id")
	cmd.Flags().IntVar(&selection.Limit, "limit", 0, "largest number of dead letters, newest first (0: all)")
	beforeRun(cmd, func() error {
		if err := checkName("group", selection.Group, keyspace.CheckGroup); err != nil {
			return err
		}
		var window evtlog.Window
		if err := parseWindow(&window, from, to); err != nil {
			return usageError(err)
		}
		if selection.Limit < 0 {
			return usageError(fmt.Errorf("--limit %d must not be negative", selection.Limit))
		}
		for _, text := range ids {
			id, err := evtid.Parse(text)
			if err != nil {
				return usageError(fmt.Errorf("--id: %w", err))
			}
			selection.IDs = append(selection.IDs, id)
		}
		selection.Stream = names.stream
		selection.Key = operation.Key(key)
		selection.After, selection.To = window.After, window.To
		return nil
	})
}

// runDeadLetterOperation runs op and prints the resulting dead letters. If older dead letters are
// unreachable, it prints the newer ones and also returns the error.
func (a *app) runDeadLetterOperation(ctx context.Context, op deadLetterOperation) error {
	letters, err := execute(ctx, a, op)
	if letters == nil {
		return err
	}
	return errors.Join(a.showDeadLetters(letters), err)
}

// deadLetterView is a dead letter as the commands print it.
type deadLetterView struct {
	// Record combines the ID and time of the dead letter with the fields of the original record.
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

func viewDeadLetter(l operation.DeadLetter) deadLetterView {
	v := deadLetterView{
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
		selection operation.Selection
		all       bool
	)
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the dead letters of a stream, the newest first",
		Example: "  evtlog dead ls shop/orders --from yesterday --group mail",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runDeadLetterOperation(cmd.Context(), operation.ListDeadLetters{Selection: selection, All: all})
		},
	}
	a.addSelectionFlags(cmd, &selection)
	cmd.Flags().BoolVar(&all, "all", false, "also those that were retried or dropped")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) showDeadLetters(letters []operation.DeadLetter) error {
	return a.printList(mapSlice(letters, viewDeadLetter), "ID\tGROUP\tATTEMPTS\tSTATE\tREASON\tRECORD", func(w io.Writer) {
		for _, l := range letters {
			fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\n", idAndTime(l.ID), l.Group, l.Attempts, viewDeadLetter(l).State, formatReason(l.Reason), fieldsText(l.Fields))
		}
	})
}

// formatReason truncates a failure reason to 60 bytes for a table, and quotes the result so that
// control characters cannot reach the terminal.
func formatReason(reason string) string {
	const longest = 60
	if len(reason) > longest {
		reason = strings.ToValidUTF8(reason[:longest], "") + "…"
	}
	return fmt.Sprintf("%q", reason)
}

// deadActionCommand returns the command "dead retry" or "dead drop".
func (a *app) deadActionCommand(use, short, long string, newOperation func(selection operation.Selection, dry bool) deadLetterOperation) *cobra.Command {
	var (
		selection operation.Selection
		yes       bool
	)
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long,
		Example: "  evtlog dead " + use + " shop/orders --group mail --dry-run\n  evtlog dead " + use + " shop/orders --group mail --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runDeadLetterOperation(cmd.Context(), newOperation(selection, !yes))
		},
	}
	a.addSelectionFlags(cmd, &selection)
	addConfirmFlags(cmd, &yes, "closes dead letters")
	a.addOutputFlag(cmd, "table")
	return cmd
}
