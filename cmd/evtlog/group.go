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
	return parentCommand("group", "Inspect groups, or pause, move or delete one",
		a.groupListCommand(), a.groupInfoCommand(),
		a.groupPauseCommand(), a.groupResumeCommand(),
		a.groupSeekCommand(), a.groupRemoveMemberCommand(), a.groupDeleteCommand())
}

// lagHelp is the help text for the LAG and BEHIND columns.
const lagHelp = "LAG counts the records that a group has not finished, and BEHIND is the age of the\n" +
	"oldest. Both are counted from the records themselves; a lower bound is marked\n" +
	"\"at least\", and a line says why. If part of it was archived and trimmed, --server,\n" +
	"--data, --archive or --nodes is needed to count it."

func (a *app) groupListCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use: "ls", Short: "List the groups of a stream with position, lag and pending records", Long: lagHelp,
		Example: "  evtlog group ls shop/orders",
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
	a.archive.addFlags(cmd, "count in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) groupInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use: "info", Short: "Show the position, lag and members of a group", Long: lagHelp,
		Example: "  evtlog group info shop/orders mail",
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
	a.archive.addFlags(cmd, "count in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// groupView is a group as "group ls" and "group info" show it.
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
	err := a.printList(v, "GROUP\tLAST DELIVERED\tLAG\tBEHIND\tPENDING\tMEMBERS", func(w io.Writer) {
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
		fmt.Fprintf(a.stdout, "%s: %s, and are no part of the lag\n", g.Group, doctor.DelayText(g.Lag))
	}
	if g.NotDueWhy != "" {
		fmt.Fprintf(a.stdout, "waiting records of %s: %s\n", g.Group, g.NotDueWhy)
	}
	if g.Why != "" {
		fmt.Fprintf(a.stdout, "lag of %s: %s\n", g.Group, g.Why)
	}
	if g.Lagging && !g.HasArchive && (g.NotDueWhy != "" || g.Why != "") {
		fmt.Fprintf(a.stdout, "%s: %s\n", g.Group, doctor.CountInArchive)
	}
	if !g.MissedTo.IsZero() {
		fmt.Fprintf(a.stdout, "%s: %s\n", g.Group, doctor.MissedText(stream, g.Lag))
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
		Short: "Move a group to an id or a time",
		Long: "After the move the group gets the records after the id or from the time on,\n" +
			"archived ones included. It forgets its pending records: those after the new position\n" +
			"are delivered again, the others are not. --dry-run changes nothing and says how many\n" +
			"records would be skipped or delivered again. If some of them have left Redis, the\n" +
			"numbers are exact only with --server, --data, --archive or --nodes.\n\n" +
			"Stop or pause the members of the group first, in every process.",
		Example: "  evtlog group seek shop/orders mail --to yesterday --dry-run",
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
	cmd.Flags().StringVar(&position, "to", "", "oldest, end, or "+timearg.Help)
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count in")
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
		fmt.Fprintln(a.stderr, "part of the records was archived and trimmed; to count them as well, "+doctor.CountInArchive)
	}
	return a.printObject(v, [][2]string{
		{"group", v.Group},
		{"from", positionText(v.From)},
		{"to", positionText(v.To)},
		{"skipped", fmt.Sprint(atLeast, v.Skipped)},
		{"redelivered", fmt.Sprint(atLeast, v.Redelivered)},
		{"pending, forgotten", fmt.Sprint(v.Pending)},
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
	return a.pauseCommand("pause", "Pause a group in every process", true,
		"Members finish the records that they are handling, and take no new ones until \"group\n"+
			"resume\". They notice it within a second. Members that other programs run do not.")
}

func (a *app) groupResumeCommand() *cobra.Command {
	return a.pauseCommand("resume", "End the pause of a group", false, "")
}

func (a *app) pauseCommand(use, short string, paused bool, long string) *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long, Example: "  evtlog group " + use + " shop/orders mail",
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
		Short: "Remove a member from a group, and transfer its pending records",
		Long: "Its pending records go to another member. A member that has worked on a record\n" +
			"within --min-idle is not removed: stop it first.",
		Example: "  evtlog group remove-member shop/orders mail mail-3 --yes",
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
	a.declareArgs(cmd, &names, "STREAM", "GROUP", "MEMBER")
	cmd.Flags().StringVar(&successor, "successor", "", "the member that gets the pending records (default: the one active last)")
	cmd.Flags().DurationVar(&minIdle, "min-idle", 30*time.Second, "how long its pending records must have been idle; give the MinIdle of the group's members")
	requireYes(cmd, "changes the group")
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
		Use:   "delete",
		Short: "Delete a group with its position and its pending records",
		Long: "Prints the group as it was. Records and dead letters stay. Stop the members first:\n" +
			"a running one creates the group again. The server that deletes the group ends its own\n" +
			"pushes to it, until its next start.",
		Example: "  evtlog group delete shop/orders mail --dry-run\n  evtlog group delete shop/orders mail --yes",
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
	addConfirmFlags(cmd, &yes, "removes the group")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}
