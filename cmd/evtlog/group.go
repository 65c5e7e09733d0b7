package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) groupCommand() *cobra.Command {
	return parentCommand("group", "Inspect, pause, move or delete consumer groups",
		a.groupListCommand(), a.groupInfoCommand(),
		a.groupPauseCommand(), a.groupResumeCommand(),
		a.groupSeekCommand(), a.groupRemoveMemberCommand(), a.groupDeleteCommand())
}

// lagHelp is the help text for the LAG and BEHIND columns.
const lagHelp = `LAG is the number of records that the group has not finished processing, and BEHIND is
the age of the oldest such record. PENDING counts the records that were delivered but
not yet acknowledged.

If evtlog cannot count every record, the lag is marked "at least", and a note explains
why. To count records that were trimmed from Redis, the command needs access to the
archive through --server, --data, --archive or --nodes.`

func (a *app) groupListCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the consumer groups of a stream",
		Long:    "List the consumer groups of a stream with their positions, lag and consumers.\n\n" + lagHelp,
		Example: "  evtlog group list shop/orders --data events",
		RunE: func(cmd *cobra.Command, _ []string) error {
			groups, err := execute(cmd.Context(), a, operation.ListGroups{Stream: names.stream})
			if err != nil {
				return err
			}
			return a.showGroups(names.stream, mapSlice(groups, viewGroup), groups...)
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count older records in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) groupInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use: "info", Short: "Show the position, lag and consumers of a group",
		Long: "Show the position, lag and consumers of one consumer group.\n\n" + lagHelp,
		Example: `  # With a consumer group named mail:
  evtlog group info shop/orders mail --data events`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			g, err := execute(cmd.Context(), a, operation.DescribeGroup{Stream: names.stream, Group: names.group})
			if err != nil {
				return err
			}
			return a.showGroups(names.stream, viewGroup(g), g)
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count older records in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// groupView is a group as "group list" and "group info" show it.
type groupView struct {
	Group         string   `json:"group"`
	Pending       int64    `json:"pending"`
	LastDelivered evtid.ID `json:"last_delivered"`
	// Lagging is true if the group's next records have been trimmed from Redis.
	Lagging bool `json:"lagging"`
	// Unattended and Missed are described at [runtime.Lag].
	Unattended bool         `json:"unattended,omitzero"`
	Missed     missedView   `json:"missed,omitzero"`
	Paused     bool         `json:"paused"`
	Delay      delayView    `json:"delay,omitzero"`
	Lag        lagView      `json:"lag"`
	Members    []memberView `json:"members"`
}

// missedView is the range of the records that a group has skipped.
type missedView struct {
	After evtid.ID `json:"after"`
	To    evtid.ID `json:"to"`
}

// delayView describes the delivery delay of a group, and counts the records that are not due yet.
type delayView struct {
	MS     int64  `json:"ms"`
	NotDue int64  `json:"not_due"`
	Exact  bool   `json:"exact"`
	Why    string `json:"why,omitempty"`
}

// viewDelay returns the zero value for a group without a delay.
func viewDelay(l runtime.Lag) delayView {
	if l.Delay == 0 {
		return delayView{}
	}
	return delayView{MS: l.Delay.Milliseconds(), NotDue: l.NotDue, Exact: !l.NotDueMore, Why: l.NotDueWhy}
}

type memberView struct {
	Name    string `json:"name"`
	Pending int64  `json:"pending"`
	IdleMS  int64  `json:"idle_ms"`
}

// lagView is the JSON form of a [runtime.Lag].
type lagView struct {
	Records  int64    `json:"records"`
	BehindMS int64    `json:"behind_ms"`
	Oldest   evtid.ID `json:"oldest"`
	Exact    bool     `json:"exact"`
	Why      string   `json:"why,omitempty"`
	Holder   string   `json:"holder,omitempty"`
}

func viewGroup(g operation.Group) groupView {
	l := g.Lag
	v := groupView{
		Group: l.Group, Pending: l.Pending, LastDelivered: l.Position, Lagging: l.Lagging, Paused: l.Paused, Members: []memberView{},
		Unattended: l.Unattended, Missed: missedView{After: l.MissedAfter, To: l.MissedTo}, Delay: viewDelay(l),
		Lag: lagView{Records: l.Records, BehindMS: l.Behind.Milliseconds(), Oldest: l.Oldest, Exact: l.Exact, Why: l.Why, Holder: l.Holder},
	}
	for _, m := range g.Members {
		v.Members = append(v.Members, memberView{Name: m.Name, Pending: m.Pending, IdleMS: m.Idle.Milliseconds()})
	}
	return v
}

// showGroups prints v as JSON, or the groups as a table.
func (a *app) showGroups(stream evtlog.StreamName, v any, groups ...operation.Group) error {
	err := a.printList(v, "GROUP\tLAST DELIVERED\tLAG\tBEHIND\tPENDING\tCONSUMERS", func(w io.Writer) {
		for _, g := range mapSlice(groups, viewGroup) {
			behind := time.Duration(g.Lag.BehindMS) * time.Millisecond
			lag := fmt.Sprint(g.Lag.Records)
			if !g.Lag.Exact {
				lag = "at least " + lag
			}
			name := g.Group
			if g.Paused {
				name += " (paused)"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\n", name, idAndTime(g.LastDelivered), lag, behind, g.Pending, len(g.Members))
			for _, m := range g.Members {
				fmt.Fprintf(w, "  %s\tidle %d ms\t\t\t%d\t\n", m.Name, m.IdleMS, m.Pending)
			}
		}
	})
	if a.output == "table" {
		for _, g := range groups {
			a.explainGroup(string(stream), g)
		}
	}
	return err
}

// explainGroup prints the notes about a group that follow the table, such as why its lag is
// inexact.
func (a *app) explainGroup(stream string, g operation.Group) {
	if g.Delay > 0 {
		fmt.Fprintf(a.stdout, "%s: %s (not counted as lag)\n", g.Group, doctor.DelayText(g.Lag))
	}
	if g.NotDueWhy != "" {
		fmt.Fprintf(a.stdout, "delayed records of %s: %s\n", g.Group, g.NotDueWhy)
	}
	if g.Why != "" {
		fmt.Fprintf(a.stdout, "lag of %s: %s\n", g.Group, g.Why)
	}
	if g.Lagging && !g.HasArchive && (g.NotDueWhy != "" || g.Why != "") {
		fmt.Fprintf(a.stdout, "%s: %s\n", g.Group, doctor.CountInArchive)
	}
	if !g.MissedTo.IsZero() {
		fmt.Fprintf(a.stdout, "%s: %s\n", g.Group, a.completeSuggestions(doctor.MissedText(stream, g.Lag)))
	}
	if g.Unattended {
		fmt.Fprintln(a.stdout, doctor.UnattendedText(stream, g.Group))
	}
}

func (a *app) groupSeekCommand() *cobra.Command {
	var (
		names    arguments
		position string
		yes      bool
	)
	cmd := &cobra.Command{
		Use:   "seek",
		Short: "Move a consumer group to an ID or a time",
		Long: `Change a group's position in order to skip records or to process them again. The group
resumes after the given ID or at the given time, and reads from the archive if
necessary. Pause the group or stop all of its consumers first.

Seeking clears the group's pending records. Those after the new position are
redelivered, and the others are skipped.

Use --dry-run to see how many records would be skipped or redelivered. If some of the
records were trimmed from Redis, exact counts require --server, --data, --archive or
--nodes.`,
		Example: `  # With a consumer group named mail:
  evtlog group seek shop/orders mail --data events --to yesterday --dry-run
  evtlog group pause shop/orders mail --data events
  evtlog group seek shop/orders mail --data events --to yesterday --yes
  evtlog group resume shop/orders mail --data events`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			to, err := timearg.Position(position, time.Now())
			if err != nil {
				return usageError(fmt.Errorf("--to %w", err))
			}
			report, err := execute(cmd.Context(), a, operation.Seek{Stream: names.stream, Group: names.group, To: to, DryRun: !yes})
			if err != nil {
				return err
			}
			return a.showSeek(names.group, report)
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP")
	cmd.Flags().StringVar(&position, "to", "", "new `position` (required): oldest, end, "+timearg.Help)
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count older records in")
	addConfirmFlags(cmd, &yes, "skips or redelivers records")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// seekView is the output of "group seek".
type seekView struct {
	Group       string   `json:"group"`
	From        evtid.ID `json:"from"`
	To          evtid.ID `json:"to"`
	Skipped     int64    `json:"skipped"`
	Redelivered int64    `json:"redelivered"`
	Exact       bool     `json:"exact"`
	Pending     int64    `json:"pending"`
	DryRun      bool     `json:"dry_run"`
}

func (a *app) showSeek(group string, r runtime.SeekReport) error {
	v := seekView{
		Group: group, From: r.From, To: r.Target, Skipped: r.SkippedRecords, Redelivered: r.RedeliveredRecords,
		Exact: r.Exact, Pending: r.Pending, DryRun: !r.Done,
	}
	atLeast := ""
	if !r.Exact {
		atLeast = "at least "
		a.notify("the counts exclude records that were trimmed from Redis; %s", doctor.CountInArchive)
	}
	return a.printObject(v, [][2]string{
		{"group", v.Group},
		{"from", positionText(v.From)},
		{"to", positionText(v.To)},
		{"skipped", fmt.Sprint(atLeast, v.Skipped)},
		{"redelivered", fmt.Sprint(atLeast, v.Redelivered)},
		{"pending cleared", fmt.Sprint(v.Pending)},
		{"dry run", fmt.Sprint(v.DryRun)},
	})
}

// positionText formats the position of a group.
func positionText(id evtid.ID) string {
	if id.IsZero() {
		return "oldest"
	}
	return idAndTime(id)
}

func (a *app) groupPauseCommand() *cobra.Command {
	return a.pauseCommand("pause", "Pause a consumer group in all processes", true,
		`Stop delivering records to a group until you run "evtlog group resume". Consumers notice
the pause within a second, and finish the records that they are already handling. Other
Redis clients that read the group without evtlog ignore the pause.`)
}

func (a *app) groupResumeCommand() *cobra.Command {
	return a.pauseCommand("resume", "Resume a paused consumer group", false, "")
}

func (a *app) pauseCommand(use, short string, paused bool, long string) *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long,
		Example: "  # With a consumer group named mail:\n  evtlog group " + use + " shop/orders mail --data events",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := execute(cmd.Context(), a, operation.SetPaused{Stream: names.stream, Group: names.group, Paused: paused}); err != nil {
				return err
			}
			return a.printObject(map[string]any{"group": names.group, "paused": paused}, [][2]string{
				{"group", names.group}, {"paused", fmt.Sprint(paused)},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) groupRemoveMemberCommand() *cobra.Command {
	var (
		names     arguments
		successor string
		minIdle   time.Duration
	)
	cmd := &cobra.Command{
		Use:   "remove-member",
		Short: "Remove a consumer from a group and reassign its pending records",
		Long: `Remove a consumer that will not return, and transfer its pending records to another
consumer in the group. Stop the consumer first: the command fails if the consumer has
worked on a record within --min-idle.`,
		Example: `  # With a stopped consumer named mail-3:
  evtlog group remove-member shop/orders mail mail-3 --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := errors.Join(checkName("successor", successor, keyspace.CheckMember), checkPositive("min-idle", minIdle)); err != nil {
				return err
			}
			moved, err := execute(cmd.Context(), a, operation.RemoveMember{
				Stream: names.stream, Group: names.group, Member: names.member, Successor: successor, MinIdle: minIdle,
			})
			if err != nil {
				return err
			}
			return a.printObject(map[string]any{"member": names.member, "transferred": moved}, [][2]string{
				{"removed", names.member}, {"records transferred", fmt.Sprint(moved)},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP", "CONSUMER")
	cmd.Flags().StringVar(&successor, "successor", "", "`consumer` that receives the pending records (default: the most recently active)")
	cmd.Flags().DurationVar(&minIdle, "min-idle", 30*time.Second, "minimum idle time of the pending records, which should match the group's MinIdle")
	requireYes(cmd, "reassigns the consumer's pending records")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) groupDeleteCommand() *cobra.Command {
	var (
		names arguments
		yes   bool
	)
	cmd := &cobra.Command{
		Use:        "delete",
		SuggestFor: []string{"rm", "remove"},
		Short:      "Delete a consumer group",
		Long: `Delete a group's position and its list of pending records, and print the group's last
state. The stream's records and dead letters are not affected.

Stop the group's consumers first, because a running consumer recreates the group. A
server that executes this command stops its own push deliveries for the group until the
server restarts.`,
		Example: `  # With a consumer group named mail:
  evtlog group delete shop/orders mail --data events --dry-run
  evtlog group delete shop/orders mail --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			g, err := execute(cmd.Context(), a, operation.DeleteGroup{Stream: names.stream, Group: names.group, DryRun: !yes})
			if err != nil {
				return err
			}
			if yes {
				fmt.Fprintf(a.stderr, "deleted group %s of %s\n", names.group, names.stream)
			}
			return a.showGroups(names.stream, viewGroup(g), g)
		},
	}
	a.declareArgs(cmd, &names, "STREAM", "GROUP")
	addConfirmFlags(cmd, &yes, "discards the group's position")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}
