package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/keyspace"
)

func (a *app) pendingCommand() *cobra.Command {
	return parentCommand("pending", "See why a record is stuck, and retry or dead-letter it now",
		a.pendingListCommand(), a.pendingRetryCommand(), a.pendingDeadLetterCommand())
}

func (a *app) pendingListCommand() *cobra.Command {
	var (
		names arguments
		key   string
		list  operation.ListPending
	)
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the records that groups have read and not finished, with their errors",
		Long: "Each record has its key, its attempts, its next try and its last error. In an ordered\n" +
			"group, a record may wait for a failed one with the same key; NEXT TRY then names that.",
		Example: "  evtlog pending ls shop/orders\n  evtlog pending ls shop/orders --group mail --key order-42",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkName("group", list.Group, keyspace.CheckGroup); err != nil {
				return err
			}
			if list.Limit < 0 {
				return usageError(fmt.Errorf("--limit %d must not be negative", list.Limit))
			}
			list.Stream = names.stream
			list.Key = operation.Key(key)
			records, err := execute(cmd.Context(), a, list)
			if err != nil {
				return err
			}
			return a.showPending(records)
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&list.Group, "group", "", "only the records of this group")
	addKeyFlag(cmd, &key, "only the records of this key")
	cmd.Flags().IntVar(&list.Limit, "limit", 100, "largest number of records of each group, oldest first (0: all)")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

// pendingView is a pending record as "pending ls" prints it.
type pendingView struct {
	recordjson.Record
	Group     string    `json:"group"`
	Member    string    `json:"member,omitempty"`
	Retried   bool      `json:"retried,omitempty"`
	Attempts  int       `json:"attempts"`
	LastError string    `json:"last_error,omitempty"`
	FailedAt  time.Time `json:"failed_at,omitzero"`
	NextTry   time.Time `json:"next_try,omitzero"`
	Behind    evtid.ID  `json:"behind,omitzero"`
}

func viewPending(p operation.Pending) pendingView {
	return pendingView{
		Record: recordjson.Of(evtlog.Record{ID: p.ID, Fields: p.Fields}),
		Group:  p.Group, Member: p.Member, Retried: p.Retried, Attempts: p.Attempts,
		LastError: p.LastError, FailedAt: p.FailedAt.UTC(), NextTry: p.NextTry.UTC(), Behind: p.Behind,
	}
}

func (a *app) showPending(records []operation.Pending) error {
	return a.printList(mapSlice(records, viewPending), "GROUP\tRECORD\tKEY\tATTEMPTS\tNEXT TRY\tLAST ERROR", func(w io.Writer) {
		for _, p := range records {
			key := evtlog.Record{Fields: p.Fields}.Key()
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\n", p.Group, idAndTime(p.ID), quotedOrDash(key), p.Attempts, nextTryText(p), quotedOrDash(p.LastError))
		}
	})
}

// quotedOrDash quotes a table cell so that control characters cannot reach the terminal. An empty
// cell becomes "-".
func quotedOrDash(text string) string {
	if text == "" {
		return "-"
	}
	return fmt.Sprintf("%q", text)
}

func nextTryText(p operation.Pending) string {
	switch {
	case !p.Behind.IsZero():
		return "after " + p.Behind.String()
	case p.NextTry.IsZero():
		return "-"
	}
	return localTime(p.NextTry)
}

func (a *app) pendingRetryCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "retry",
		Short: "Begin the next attempt of a pending record now",
		Long: "The attempt begins within about two seconds, or once the group is resumed or has a\n" +
			"member. The command does not wait for it: \"pending ls\" shows the result.",
		Example: "  evtlog pending retry shop/orders mail EVT0SxCuMvOgPw",
		RunE: func(cmd *cobra.Command, _ []string) error {
			record, err := execute(cmd.Context(), a, operation.RetryNow{Stream: names.stream, Group: names.group, Record: names.record})
			if err != nil {
				return err
			}
			return a.printObject(map[string]any{"group": names.group, "record": record}, [][2]string{
				{"group", names.group}, {"retry requested", idAndTime(record)},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP", "RECORD")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) pendingDeadLetterCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "dead-letter",
		Short: "Dead-letter a pending record without another attempt, so that its key continues",
		Long: "Prints the new dead letter; \"dead retry\" brings its record back. A handler that is working on\n" +
			"the record is cancelled, but may still finish it.",
		Example: "  evtlog pending dead-letter shop/orders mail EVT0SxCuMvOgPw --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			letter, err := execute(cmd.Context(), a, operation.DeadLetterNow{Stream: names.stream, Group: names.group, Record: names.record})
			if err != nil {
				return err
			}
			return a.showDeadLetters([]operation.DeadLetter{letter})
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP", "RECORD")
	requireYes(cmd, "lets the group continue without the record")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}
