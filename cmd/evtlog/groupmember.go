package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) groupRemoveMemberCommand() *cobra.Command {
	var (
		names     arguments
		successor string
		minIdle   time.Duration
		yes       bool
	)
	cmd := &cobra.Command{
		Use:   "remove-member",
		Short: "Remove a member from a group without losing what is pending for it",
		Long: "Its pending entries go to another member. A member that has worked on an entry\n" +
			"within --min-idle is not removed: stop it first.",
		Example: "  evtlog group remove-member shop/orders mail mail-3 --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := errors.Join(named("successor", successor, keyspace.CheckMember), positive("min-idle", minIdle)); err != nil {
				return err
			}
			if !yes {
				return usage(errors.New("remove-member changes the group: give --yes to do it"))
			}
			var moved int64
			err := a.withGroup(cmd.Context(), names, func(g *runtime.Group) (err error) {
				if successor, err = otherMember(cmd.Context(), g, names.member, successor); err == nil {
					moved, err = g.RemoveMember(cmd.Context(), names.member, successor, minIdle)
				}
				return err
			})
			if err != nil {
				return err
			}
			return a.show(map[string]any{"member": names.member, "handed_over": moved}, [][2]string{
				{"removed", names.member}, {"entries handed over", fmt.Sprint(moved)},
			})
		},
	}
	a.take(cmd, &names, "STREAM", "GROUP", "MEMBER")
	cmd.Flags().StringVar(&successor, "successor", "", "the member that gets the pending entries (default: the one active last)")
	cmd.Flags().DurationVar(&minIdle, "min-idle", 30*time.Second, "how long an entry must not have been touched; what the group's members have")
	cmd.Flags().BoolVar(&yes, "yes", false, "remove it")
	a.outputFlag(cmd, "table")
	return cmd
}

// otherMember returns the member that gets the pending entries of one that leaves: the one
// asked for, or the one that was active last, or "" if no other member exists. It is an
// error if the group lacks one of the named members, because the name may be misspelt.
func otherMember(ctx context.Context, g *runtime.Group, leaving, asked string) (string, error) {
	members, err := g.Members(ctx)
	if err != nil {
		return "", err
	}
	slices.SortFunc(members, func(a, b runtime.Member) int { return cmp.Compare(a.Idle, b.Idle) })
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	for _, name := range []string{leaving, cmp.Or(asked, leaving)} {
		if !slices.Contains(names, name) {
			slices.Sort(names)
			return "", fmt.Errorf("member %s of group %s of stream %s: %w; its members are: %s", name, g.Name(), g.Stream().Name(), errNotFound, cmp.Or(strings.Join(names, ", "), "none"))
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == leaving })
	if asked != "" || len(names) == 0 {
		return asked, nil
	}
	return names[0], nil
}
