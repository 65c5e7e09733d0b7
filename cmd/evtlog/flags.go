package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

// beforeRun adds a check that runs before a command does anything.
func beforeRun(cmd *cobra.Command, check func() error) {
	earlier := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if earlier != nil {
			if err := earlier(cmd, args); err != nil {
				return err
			}
		}
		return check()
	}
}

// rejectEmpty rejects a flag that was given without a value, such as --id=$ID in a script
// where ID is not set: the command would do more than was meant, such as retry all letters.
func rejectEmpty(cmd *cobra.Command, _ []string) error {
	for _, f := range collect(cmd.Flags().Visit) {
		list, isList := f.Value.(interface{ GetSlice() []string })
		if f.Value.String() == "" || isList && (len(list.GetSlice()) == 0 || slices.Contains(list.GetSlice(), "")) {
			return usage(fmt.Errorf("--%s is given without a value; leave it out, or see that the variable is set", f.Name))
		}
	}
	return nil
}

// collect returns the flags that a method such as FlagSet.Visit passes to its argument.
func collect[F any](visit func(func(F))) (all []F) {
	visit(func(f F) { all = append(all, f) })
	return all
}

// rejectUnused rejects flags that have no effect in this combination. why names the flag that is
// missing or excludes them.
func rejectUnused(cmd *cobra.Command, why string, names ...string) error {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			return usage(fmt.Errorf("--%s has no effect %s; leave one of them out", name, why))
		}
	}
	return nil
}

// checkName checks the name in a flag that may be left out.
func checkName(flag, value string, check func(string) error) error {
	if value == "" {
		return nil
	}
	if err := check(value); err != nil {
		return usage(fmt.Errorf("--%s: %w", flag, err))
	}
	return nil
}

func checkPositive(flag string, d time.Duration) error {
	if d <= 0 {
		return usage(fmt.Errorf("--%s %s must be positive", flag, d))
	}
	return nil
}

// confirm declares --dry-run and --yes, of which exactly one must be given. effect says what the command does.
func confirm(cmd *cobra.Command, yes *bool, effect string) {
	var dryRun bool
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "change nothing, and show the effect")
	cmd.Flags().BoolVar(yes, "yes", false, "do it")
	beforeRun(cmd, func() error {
		if dryRun == *yes {
			return usage(fmt.Errorf("%s %s: give either --yes to do it, or --dry-run to see its effect", cmd.Name(), effect))
		}
		return nil
	})
}

// requireYes is confirm for a command without a dry run.
func requireYes(cmd *cobra.Command, effect string) {
	var yes bool
	cmd.Flags().BoolVar(&yes, "yes", false, "do it")
	beforeRun(cmd, func() error {
		if !yes {
			return usage(fmt.Errorf("%s %s: give --yes to do it", cmd.Name(), effect))
		}
		return nil
	})
}

// parseWindow sets the ends of w from the flags --from and --to.
func parseWindow(w *evtlog.Window, from, to string) error {
	ends, err := timearg.Window(from, to, time.Now())
	if err != nil {
		return err
	}
	w.After, w.To = ends.After, ends.To
	return w.Check()
}

// acceptDays makes all duration flags of cmd and its subcommands use [timearg.ParseDuration].
func acceptDays(cmd *cobra.Command) {
	for _, f := range collect(cmd.Flags().VisitAll) {
		if f.Value.Type() == "duration" {
			f.Value = durationValue{f.Value}
		}
	}
	for _, sub := range cmd.Commands() {
		acceptDays(sub)
	}
}

type durationValue struct{ flag.Value }

func (durationValue) Type() string { return "duration" }

func (v durationValue) Set(text string) error {
	d, err := timearg.ParseDuration(text)
	if err != nil {
		return err
	}
	return v.Value.Set(d.String())
}

// environmentFlags may also come from the environment: --tls-ca is $EVTLOG_TLS_CA.
var environmentFlags = []string{"redis", "server", "nodes", "cluster", "archive", "bucket", "tls-cert", "tls-key", "tls-ca"}

// readEnvironment fills in the connection flags of a command that were not given. --archive and
// --nodes both name the archive, so a flag for one hides the variable of the other.
func readEnvironment(cmd *cobra.Command) error {
	rivals := map[string]string{"archive": "nodes", "nodes": "archive"}
	for _, name := range environmentFlags {
		flag := cmd.Flags().Lookup(name)
		value := os.Getenv(variable(name))
		if flag == nil || flag.Changed || value == "" || cmd.Flags().Changed(rivals[name]) {
			continue
		}
		if err := flag.Value.Set(value); err != nil {
			return usage(fmt.Errorf("$%s: %w", variable(name), err))
		}
	}
	return nil
}

// variable is the environment variable of a connection flag.
func variable(flag string) string {
	if flag == "redis" {
		return "EVTLOG_REDIS_URL"
	}
	return "EVTLOG_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// fieldFlags has the flag that sets each field of a configuration, and the hint to use if the
// package's own names other fields.
var fieldFlags = map[string]struct{ flag, hint string }{
	"Redis.URL": {flag: "--redis or $EVTLOG_REDIS_URL"},
	"URL":       {flag: "--redis or $EVTLOG_REDIS_URL"},
	"data":      {flag: "--data"},
	"bucket":    {flag: "--bucket or archive.bucket"},
	"Dir":       {flag: "--dir"},
	"Name":      {flag: "--name"},
	"Cluster":   {flag: "--cluster"},
	"Peers":     {flag: "--peers"},
	"Advertise": {flag: "--advertise"},
	"Bootstrap": {"--bootstrap", "name the --peers to join, or give --bootstrap to create a cluster"},
	"Listen":    {"--listen", "give --tls-cert, --tls-key and --tls-ca, listen on 127.0.0.1, or give --allow-insecure-network"},
}

// withFlagNames returns text, which describes err. If err rejects a field that a flag sets, it
// returns the rejection of that flag instead.
func withFlagNames(text string, err error) string {
	e, ok := errors.AsType[*evtlog.ConfigError](err)
	if !ok || fieldFlags[e.Field].flag == "" || e.Field == "Name" && !errors.Is(e, replicaapi.ErrBadRequest) { // a stream has a Name too
		return text
	}
	renamed := *e
	renamed.Field = fieldFlags[e.Field].flag
	renamed.Hint = cmp.Or(fieldFlags[e.Field].hint, e.Hint)
	return strings.TrimPrefix(renamed.Error(), "evtlog: ")
}

// completionTimeout is how long Redis or a server may take to list names for the shell.
const completionTimeout = 2 * time.Second

// arguments are the positional arguments of a command: a stream, for some commands a group, and for
// some a member of the group or a record.
type arguments struct {
	stream        evtlog.StreamName
	group, member string
	record        evtlog.ID
}

// declareArgs declares the positional arguments of a command, such as "STREAM GROUP", and completes them
// with existing names.
func (a *app) declareArgs(cmd *cobra.Command, names *arguments, wanted ...string) {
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
		return names.parse(args, wanted...)
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(wanted) || wanted[len(args)] == "RECORD" {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.existing(cmd, args, wanted), cobra.ShellCompDirectiveNoFileComp
	}
}

// parse reads each argument as wanted says at the same index.
func (n *arguments) parse(args []string, wanted ...string) error {
	for i, arg := range args {
		var err error
		switch wanted[i] {
		case "STREAM":
			n.stream = evtlog.StreamName(arg)
			err = n.stream.Check()
		case "GROUP":
			n.group = arg
			err = keyspace.CheckGroup(arg)
		case "RECORD":
			n.record, err = evtid.Parse(arg)
		case "MEMBER":
			n.member = arg
			err = keyspace.CheckMember(arg)
		}
		if err != nil {
			return usage(err)
		}
	}
	return nil
}

// existing lists the streams, or the groups or members that fit the arguments so far. It returns nothing
// if the reply takes long, because the shell waits. For the same reason it opens no directory and no archive.
func (a *app) existing(cmd *cobra.Command, args, wanted []string) []string {
	var given arguments
	if err := errors.Join(given.parse(args, wanted...), readEnvironment(cmd), a.findServer(cmd)); err != nil {
		return nil
	}
	if a.server == nil && a.archive.data.dir != "" {
		return nil
	}
	a.archive = archiveFlags{}
	a.err = io.Discard
	ctx, cancel := context.WithTimeout(cmd.Root().Context(), completionTimeout)
	defer cancel()
	switch len(args) {
	case 0:
		streams, _ := execute(ctx, a, operation.ListStreams{})
		return each(streams, func(s operation.Stream) string { return string(s.Name) })
	case 1:
		groups, _ := execute(ctx, a, operation.ListGroups{Stream: given.stream})
		return each(groups, func(g operation.Group) string { return g.Group })
	}
	group, _ := execute(ctx, a, operation.DescribeGroup{Stream: given.stream, Group: given.group})
	return each(group.Members, func(m runtime.Member) string { return m.Name })
}

// keyFlag adds --key.
func keyFlag(cmd *cobra.Command, key *string, help string) {
	cmd.Flags().StringVar(key, "key", "", help)
	beforeRun(cmd, func() error { return checkName("key", *key, evtlog.CheckKey) })
}
