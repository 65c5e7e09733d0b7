package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

// completionTimeout is how long Redis may take to list names for the shell.
const completionTimeout = 2 * time.Second

// arguments are the positional arguments of a command: a stream, for some commands a group, and for
// some a member of the group.
type arguments struct {
	stream        evtlog.StreamName
	group, member string
}

// take declares the positional arguments of a command, such as "STREAM GROUP", and completes them
// with existing names.
func (a *app) take(cmd *cobra.Command, names *arguments, wanted ...string) {
	for _, name := range wanted {
		cmd.Use += " " + name
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > len(wanted) {
			return usage(fmt.Errorf("%q is one argument too many: %s", args[len(wanted)], cmd.UseLine()))
		}
		if len(args) < len(wanted) {
			return usage(fmt.Errorf("%s is missing: %s", wanted[len(args)], cmd.UseLine()))
		}
		return names.parse(args)
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(wanted) || a.connect(cmd) != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.existing(cmd.Context(), args), cobra.ShellCompDirectiveNoFileComp
	}
}

func (n *arguments) parse(args []string) error {
	for i, arg := range args {
		var err error
		switch i {
		case 0:
			n.stream = evtlog.StreamName(arg)
			err = n.stream.Check()
		case 1:
			n.group = arg
			err = keyspace.CheckGroup(arg)
		case 2:
			n.member = arg
			err = keyspace.CheckMember(arg)
		}
		if err != nil {
			return usage(err)
		}
	}
	return nil
}

// existing lists the streams, or the groups or members that fit the arguments so far. It
// returns nothing if Redis does not reply soon, because the shell waits.
func (a *app) existing(ctx context.Context, args []string) (names []string) {
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()
	var so arguments
	switch err := so.parse(args); {
	case err != nil:
	case len(args) == 0:
		_ = a.withRuntime(ctx, func(rt *runtime.Runtime) error {
			streams, err := rt.List(ctx, "")
			names = each(streams, evtlog.StreamName.String)
			return err
		})
	case len(args) == 1:
		_ = a.withStream(ctx, so.stream, &joinFlags{}, func(s *runtime.Stream) error {
			lags, err := s.Admin().Lags(ctx)
			names = each(lags, func(l runtime.Lag) string { return l.Group })
			return err
		})
	default:
		_ = a.withGroup(ctx, so, func(g *runtime.Group) error {
			members, err := g.Members(ctx)
			names = each(members, func(m runtime.Member) string { return m.Name })
			return err
		})
	}
	return names
}
