package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) groupCommand() *cobra.Command {
	return group("group", "Inspect consumer groups, move and delete them",
		a.groupShowCommand("ls", "List the groups of a stream with position, lag and pending entries", "  evtlog group ls shop/orders", "STREAM"),
		a.groupShowCommand("info", "Position, lag and members of a group", "  evtlog group info shop/orders mail", "STREAM", "GROUP"),
		a.groupPauseCommand(), a.groupResumeCommand(),
		a.groupSeekCommand(), a.groupRemoveMemberCommand(), a.groupDeleteCommand())
}

// lagHelp explains the columns about the lag.
const lagHelp = "LAG counts the records that a group has not finished, and BEHIND is the age of the\n" +
	"oldest. Both are counted from the records themselves; a lower bound is marked\n" +
	"\"at least\", and a line says why. If part of it was archived and trimmed, --archive or\n" +
	"--nodes is needed to count it."

// countInArchive is the next step if a count lacks archived records. Only one process can open an archive file.
const countInArchive = "name the archive with --archive or --nodes, or see the console"

// groupShowCommand returns the command "group ls", or with a second argument "group info".
func (a *app) groupShowCommand(use, short, example string, wanted ...string) *cobra.Command {
	var (
		names arguments
		join  joinFlags
	)
	cmd := &cobra.Command{
		Use: use, Short: short, Long: lagHelp, Example: example,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
				return a.listGroups(cmd.Context(), s, names.group)
			})
		},
	}
	a.take(cmd, &names, wanted...)
	join.add(cmd, "count in")
	a.outputFlag(cmd, "table")
	return cmd
}

// groupView is a group as "group ls" and "group info" show it.
type groupView struct {
	Group         string   `json:"group"`
	Pending       int64    `json:"pending"`
	LastDelivered evtid.ID `json:"last_delivered"`
	// Late is true if the next records of the group have left the live stream.
	Late bool `json:"late"`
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

// delayView is the delay of a group, and the count of the records that wait for it.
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

func (d delayView) String() string {
	text := fmt.Sprintf("%d records wait for the delay of %s", d.NotDue, time.Duration(d.MS)*time.Millisecond)
	if !d.Exact {
		return "at least " + text
	}
	return text
}

type memberView struct {
	Name    string `json:"name"`
	Pending int64  `json:"pending"`
	IdleMS  int64  `json:"idle_ms"`
}

// lagView is a [runtime.Lag].
type lagView struct {
	Entries  int64    `json:"entries"`
	BehindMS int64    `json:"behind_ms"`
	Oldest   evtid.ID `json:"oldest"`
	Exact    bool     `json:"exact"`
	Why      string   `json:"why,omitempty"`
	Holder   string   `json:"holder,omitempty"`
}

// readLags checks the archive first if Redis has no group, because Lags then restores the groups
// from the archive, and may publish its watermark.
func readLags(ctx context.Context, s *runtime.Stream) ([]runtime.Lag, error) {
	info, err := s.Admin().Info(ctx)
	if err == nil && info.Groups == 0 {
		err = s.Admin().CheckArchive(ctx)
	}
	if err != nil {
		return nil, err
	}
	return s.Admin().Lags(ctx)
}

// listGroups prints the groups of a stream, or the one called only.
func (a *app) listGroups(ctx context.Context, s *runtime.Stream, only string) error {
	lags, err := readLags(ctx, s)
	if err == nil && len(lags) == 0 {
		err = checkKnown(ctx, s)
	}
	if err != nil {
		return err
	}
	views := []groupView{}
	for _, l := range lags {
		if only != "" && l.Group != only {
			continue
		}
		members, err := s.Group(l.Group).Members(ctx)
		if err != nil {
			return err
		}
		views = append(views, viewGroup(l, members))
	}
	switch {
	case only == "":
		return a.showGroups(s, views, views)
	case len(views) == 0:
		return fmt.Errorf("group %s of stream %s: %w; it is created by its first consumer", only, s.Name(), errNotFound)
	}
	return a.showGroups(s, views[0], views)
}

func viewGroup(l runtime.Lag, members []runtime.Member) groupView {
	v := groupView{
		Group: l.Group, Pending: l.Pending, LastDelivered: l.Position, Late: l.Late, Paused: l.Paused, Members: []memberView{},
		Unattended: l.Unattended, Missed: missedView{After: l.MissedAfter, To: l.MissedTo}, Delay: viewDelay(l),
		Lag: lagView{Entries: l.Entries, BehindMS: l.Behind.Milliseconds(), Oldest: l.Oldest, Exact: l.Exact, Why: l.Why, Holder: l.Holder},
	}
	for _, m := range members {
		v.Members = append(v.Members, memberView{Name: m.Name, Pending: m.Pending, IdleMS: m.Idle.Milliseconds()})
	}
	return v
}

// showGroups prints v as JSON, or the groups as a table.
func (a *app) showGroups(s *runtime.Stream, v any, groups []groupView) error {
	stream := s.Name().String()
	err := a.list(v, "GROUP\tLAST DELIVERED\tLAG\tBEHIND\tPENDING\tMEMBERS", func(w io.Writer) {
		for _, g := range groups {
			lag, behind := fmt.Sprint(g.Lag.Entries), time.Duration(g.Lag.BehindMS)*time.Millisecond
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
	if a.output != "table" {
		return err
	}
	for _, g := range groups {
		if g.Delay.MS > 0 {
			fmt.Fprintf(a.out, "%s: %s, and are no part of the lag\n", g.Group, g.Delay)
		}
		if g.Delay.Why != "" {
			fmt.Fprintf(a.out, "waiting records of %s: %s\n", g.Group, g.Delay.Why)
		}
		if g.Lag.Why != "" {
			fmt.Fprintf(a.out, "lag of %s: %s\n", g.Group, g.Lag.Why)
		}
		if g.Late && s.Admin().Archive() == nil && (g.Delay.Why != "" || g.Lag.Why != "") {
			fmt.Fprintf(a.out, "%s: %s\n", g.Group, countInArchive)
		}
		if !g.Missed.To.IsZero() {
			fmt.Fprintf(a.out, "%s: %s\n", g.Group, missedText(stream, g.Group, g.Missed))
		}
		if g.Unattended {
			fmt.Fprintln(a.out, unattendedText(stream, g.Group))
		}
	}
	return err
}
