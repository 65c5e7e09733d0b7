package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

func (a *app) groupCommand() *cobra.Command {
	return group("group", "Look at consumer groups, move and delete them",
		a.groupShowCommand("ls", "List the groups of a stream with position, lag and pending entries", "  evtlog group ls cm/feed", "STREAM"),
		a.groupShowCommand("info", "Position, lag and members of a group", "  evtlog group info cm/feed notify", "STREAM", "GROUP"),
		a.groupPauseCommand(), a.groupResumeCommand(),
		a.groupSeekCommand(), a.groupRemoveMemberCommand(), a.groupDeleteCommand())
}

// lagHelp explains the columns about the lag.
const lagHelp = "LAG counts the records that a group has not finished, and BEHIND is the age of the\n" +
	"oldest. Both are counted from the records themselves; what cannot be proved is\n" +
	"\"unknown\", and a line says why. If part of it was archived and trimmed, --archive or\n" +
	"--nodes is needed to count it."

// groupShowCommand returns the command "group ls", or with a second argument "group info".
func (a *app) groupShowCommand(use, short, example string, wanted ...string) *cobra.Command {
	var (
		names arguments
		join  joinFlags
	)
	cmd := &cobra.Command{
		Use: use, Short: short, Long: lagHelp, Example: example,
		RunE: func(cmd *cobra.Command, _ []string) error {
			groups, err := a.loadGroups(cmd.Context(), names.stream, names.group, &join)
			switch {
			case err != nil:
				return err
			case names.group == "":
				return a.showGroups(groups, groups)
			case len(groups) == 0:
				return fmt.Errorf("group %s of stream %s: %w; it is created by its first consumer", names.group, names.stream, errNotFound)
			}
			return a.showGroups(groups[0], groups)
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
	Late    bool         `json:"late"`
	Paused  bool         `json:"paused"`
	Lag     lagView      `json:"lag"`
	Members []memberView `json:"members"`
}

type memberView struct {
	Name    string `json:"name"`
	Pending int64  `json:"pending"`
	IdleMS  int64  `json:"idle_ms"`
}

// loadGroups returns the groups of a stream, or the one called only.
func (a *app) loadGroups(ctx context.Context, stream evtlog.StreamName, only string, join *joinFlags) ([]groupView, error) {
	client, err := a.open(ctx)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	log := client.Log(stream)
	info, err := log.Info(ctx)
	if err != nil {
		return nil, err
	}
	if !info.Exists {
		return nil, absent(stream)
	}
	groups, err := log.Groups(ctx)
	if err != nil {
		return nil, err
	}
	paused, err := log.PausedGroups(ctx)
	if err != nil {
		return nil, err
	}
	lags, err := loadLags(ctx, log, join)
	if err != nil {
		return nil, err
	}
	views := []groupView{}
	for _, g := range groups {
		if only != "" && g.Name != only {
			continue
		}
		v, err := loadGroup(ctx, log, g)
		if err != nil {
			return nil, err
		}
		v.Lag, v.Paused = lags[g.Name], slices.Contains(paused, g.Name)
		views = append(views, v)
	}
	return views, nil
}

func loadGroup(ctx context.Context, log *redislog.Log, g redislog.GroupInfo) (groupView, error) {
	members, err := log.Members(ctx, g.Name)
	v := groupView{Group: g.Name, Pending: g.Pending, LastDelivered: g.LastDelivered, Late: g.Late, Members: []memberView{}}
	for _, m := range members {
		v.Members = append(v.Members, memberView{Name: m.Name, Pending: m.Pending, IdleMS: m.Idle.Milliseconds()})
	}
	return v, err
}

// showGroups prints v as JSON, or the groups as a table.
func (a *app) showGroups(v any, groups []groupView) error {
	err := a.list(v, "GROUP\tLAST DELIVERED\tLAG\tBEHIND\tPENDING\tMEMBERS", func(w io.Writer) {
		for _, g := range groups {
			lag, behind := g.Lag.cells()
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
	for _, g := range groups {
		if g.Lag.Unknown != "" && a.output == "table" {
			fmt.Fprintf(a.out, "lag of %s: %s\n", g.Group, g.Lag.Unknown)
		}
	}
	return err
}
