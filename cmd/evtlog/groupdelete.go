package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
)

func (a *app) groupDeleteCommand() *cobra.Command {
	var (
		names    arguments
		dry, yes bool
	)
	cmd := &cobra.Command{
		Use:   "delete",
		Short: "Delete a group with its position and its pending entries",
		Long: "Prints the group as it was. Records and dead letters stay. Stop the members first:\n" +
			"a running one creates the group again.",
		Example: "  evtlog group delete cm/feed notify --dry-run\n  evtlog group delete cm/feed notify --yes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dry == yes {
				return usage(errors.New("delete removes the group: give --yes to do it, or --dry-run to see the group"))
			}
			groups, err := a.loadGroups(cmd.Context(), names.stream, names.group, &joinFlags{})
			if err == nil && len(groups) == 0 {
				err = fmt.Errorf("group %s of stream %s: %w; see \"evtlog group ls\"", names.group, names.stream, errNotFound)
			}
			if err == nil && yes {
				err = a.deleteGroup(cmd.Context(), names)
			}
			if err != nil {
				return err
			}
			return a.showGroups(groups[0], groups)
		},
	}
	a.take(cmd, &names, "STREAM", "GROUP")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "change nothing, and show the group")
	cmd.Flags().BoolVar(&yes, "yes", false, "delete it")
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) deleteGroup(ctx context.Context, names arguments) error {
	client, err := a.open(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Log(names.stream).DeleteGroup(ctx, names.group); err != nil {
		return err
	}
	fmt.Fprintf(a.err, "deleted group %s of %s\n", names.group, names.stream)
	return nil
}
