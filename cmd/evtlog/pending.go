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
	return parentCommand("pending", "List, retry or dead-letter unacknowledged records",
		a.pendingListCommand(), a.pendingRetryCommand(), a.pendingDeadLetterCommand())
}

func (a *app) pendingListCommand() *cobra.Command {
	var (
		names arguments
		key   string
		list  operation.ListPending
	)
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List pending records and their last errors",
		Long: `List the records that were delivered to a consumer group but not yet acknowledged. Use
this command to find out why a record is stuck.

In an ordered group, a record waits until earlier records with the same key have been
processed. NEXT TRY then shows the ID of the failed record that blocks the key.`,
		Example: `  evtlog pending list shop/orders --data events
  evtlog pending list shop/orders --data events --key ada`,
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
	cmd.Flags().StringVar(&list.Group, "group", "", "list only the records of this consumer `group`")
	addKeyFlag(cmd, &key, "list only the records with this `key`")
	cmd.Flags().IntVar(&list.Limit, "limit", 100, "maximum number of records per group, oldest first (0 means no limit)")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

// pendingView is a pending record as "pending list" prints it.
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
		Short: "Retry a pending record without waiting for its backoff",
		Long: `Request the next attempt for a pending record now. RECORD is an ID from "evtlog pending
list", which also shows the outcome, because this command does not wait for the attempt.

The attempt starts within about two seconds. If the group is paused or has no running
consumer, the attempt starts when processing resumes.`,
		Example: `  # With the ID of a pending record:
  evtlog pending retry shop/orders mail EVT0SxCuMvOgPw --data events`,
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
		Short: "Move a pending record to the dead-letter stream",
		Long: `Stop retrying a pending record, and print the resulting dead letter. In an ordered
group, this unblocks later records with the same key. RECORD is an ID from "evtlog
pending list". You can redeliver the record later with "evtlog dead retry".

If a handler is processing the record, its context is canceled, but the handler may
still complete its work.`,
		Example: `  # With the ID of a pending record:
  evtlog pending dead-letter shop/orders mail EVT0SxCuMvOgPw --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			letter, err := execute(cmd.Context(), a, operation.DeadLetterNow{Stream: names.stream, Group: names.group, Record: names.record})
			if err != nil {
				return err
			}
			return a.showDeadLetters([]operation.DeadLetter{letter})
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP", "RECORD")
	requireYes(cmd, "makes the group skip the record")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}
