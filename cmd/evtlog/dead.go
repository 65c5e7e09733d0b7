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
	return parentCommand("dead", "List, retry or drop dead letters",
		a.deadListCommand(),
		a.deadActionCommand("retry", "Redeliver dead letters to their consumer groups",
			`Redeliver the records of the selected dead letters, oldest first. Each record keeps its
original ID, and is delivered only to the group that failed to process it. Nothing is
appended to the stream. If a record fails again, evtlog creates a new dead letter.

Unless you narrow the selection with flags, the command retries all open dead letters of
the stream.`,
			func(selection operation.Selection, dry bool) deadLetterOperation {
				return operation.RetryDeadLetters{Selection: selection, DryRun: dry}
			}),
		a.deadActionCommand("drop", "Close dead letters without retrying them",
			`Mark the selected dead letters as dropped. Dropped dead letters remain in the
dead-letter stream, where "evtlog dead list --all" shows them.

Unless you narrow the selection with flags, the command drops all open dead letters of
the stream.`,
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
	cmd.Flags().StringVar(&selection.Group, "group", "", "select only the dead letters of this consumer `group`")
	addKeyFlag(cmd, &key, "select only the dead letters with this `key`")
	cmd.Flags().StringSliceVar(&ids, "id", nil, "comma-separated `IDs` of the dead letters to select, or of their original records")
	cmd.Flags().StringVar(&from, "from", "", "select dead letters created at or after this `time` or dead letter ID")
	cmd.Flags().StringVar(&to, "to", "", "select dead letters created at or before this `time` or dead letter ID")
	cmd.Flags().IntVar(&selection.Limit, "limit", 0, "maximum number of dead letters, newest first (0 means no limit)")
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
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the dead letters of a stream",
		Long: `List the open dead letters of a stream, newest first. A dead letter is a record that a
consumer group has given up on, usually because the handler failed on every attempt. A
dead letter stays open until you retry or drop it.`,
		Example: `  evtlog dead list shop/orders --data events
  evtlog dead list shop/orders --data events --key ada --from yesterday`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runDeadLetterOperation(cmd.Context(), operation.ListDeadLetters{Selection: selection, All: all})
		},
	}
	a.addSelectionFlags(cmd, &selection)
	cmd.Flags().BoolVar(&all, "all", false, "include dead letters that were retried or dropped")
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
		Example: "  evtlog dead " + use + " shop/orders --data events --key ada --dry-run\n  evtlog dead " + use + " shop/orders --data events --key ada --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.runDeadLetterOperation(cmd.Context(), newOperation(selection, !yes))
		},
	}
	a.addSelectionFlags(cmd, &selection)
	addConfirmFlags(cmd, &yes, "will "+use+" the selected dead letters")
	a.addOutputFlag(cmd, "table")
	return cmd
}
