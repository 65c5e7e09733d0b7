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

// beforeRun registers a check that runs after flag parsing and before the command. Checks run in
// the order of registration, and the first error stops the command.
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

// rejectEmpty rejects flags with an empty value. Otherwise --id=$ID in a script where ID is unset
// would select every dead letter instead of one.
func rejectEmpty(cmd *cobra.Command, _ []string) error {
	for _, f := range collect(cmd.Flags().Visit) {
		list, isList := f.Value.(interface{ GetSlice() []string })
		hasEmptyItem := isList && (len(list.GetSlice()) == 0 || slices.Contains(list.GetSlice(), ""))
		if f.Value.String() == "" || hasEmptyItem {
			return usageError(fmt.Errorf("--%s must not be empty; omit the flag, or check that your shell variable is set", f.Name))
		}
	}
	return nil
}

// collect returns the flags that a method such as FlagSet.Visit passes to its argument.
func collect[F any](visit func(func(F))) (all []F) {
	visit(func(f F) { all = append(all, f) })
	return all
}

// rejectUnused returns a usage error if any of the named flags is on the command line. why
// completes the message "--flag has no effect ...", for example with "without --nodes".
func rejectUnused(cmd *cobra.Command, why string, names ...string) error {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			return usageError(fmt.Errorf("--%s has no effect %s; omit --%[1]s", name, why))
		}
	}
	return nil
}

// checkName validates the value of an optional flag with check. An empty value is accepted.
func checkName(flag, value string, check func(string) error) error {
	if value == "" {
		return nil
	}
	if err := check(value); err != nil {
		return usageError(fmt.Errorf("--%s: %w", flag, err))
	}
	return nil
}

func checkPositive(flag string, d time.Duration) error {
	if d <= 0 {
		return usageError(fmt.Errorf("--%s %s must be positive", flag, d))
	}
	return nil
}

// addConfirmFlags declares --dry-run and --yes, and requires exactly one of them. effect describes
// the command in the error message.
func addConfirmFlags(cmd *cobra.Command, yes *bool, effect string) {
	var dryRun bool
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would happen without changing anything")
	cmd.Flags().BoolVar(yes, "yes", false, "confirm the change")
	beforeRun(cmd, func() error {
		if dryRun == *yes {
			return usageError(fmt.Errorf("%q %s; pass either --yes to confirm or --dry-run to preview the change", cmd.CommandPath(), effect))
		}
		return nil
	})
}

// requireYes declares a mandatory --yes flag for a command that has no dry run.
func requireYes(cmd *cobra.Command, effect string) {
	var yes bool
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm the change")
	beforeRun(cmd, func() error {
		if !yes {
			return usageError(fmt.Errorf("%q %s; pass --yes to confirm", cmd.CommandPath(), effect))
		}
		return nil
	})
}

// parseWindow sets the bounds of w from the values of --from and --to, and validates w.
func parseWindow(w *evtlog.Window, from, to string) error {
	ends, err := timearg.Window(from, to, time.Now())
	if err != nil {
		return fmt.Errorf("--%w", err) // the message begins with "from" or "to"
	}
	w.After, w.To = ends.After, ends.To
	return w.Check()
}

// acceptDays makes all duration flags of cmd and its subcommands accept days, such as "7d".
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

// durationValue wraps a duration flag so that [timearg.ParseDuration] parses its value.
type durationValue struct{ flag.Value }

func (durationValue) Type() string { return "duration" }

func (v durationValue) Set(text string) error {
	d, err := timearg.ParseDuration(text)
	if err != nil {
		return err
	}
	return v.Value.Set(d.String())
}

// environmentFlags lists the flags that default to an environment variable. For example, --tls-ca
// defaults to $EVTLOG_TLS_CA.
var environmentFlags = []string{"redis", "server", "nodes", "cluster", "archive", "bucket", "tls-cert", "tls-key", "tls-ca"}

// readEnvironment sets the connection flags that are absent from the command line from their
// environment variables. --archive and --nodes are mutually exclusive, so passing either flag
// disables the other flag's variable.
func readEnvironment(cmd *cobra.Command) error {
	excludedBy := map[string]string{"archive": "nodes", "nodes": "archive"}
	for _, name := range environmentFlags {
		flag := cmd.Flags().Lookup(name)
		value := os.Getenv(envVariable(name))
		if flag == nil || flag.Changed || value == "" || cmd.Flags().Changed(excludedBy[name]) {
			continue
		}
		if err := flag.Value.Set(value); err != nil {
			return usageError(fmt.Errorf("$%s: %w", envVariable(name), err))
		}
	}
	return nil
}

// envVariable returns the name of the environment variable for a connection flag.
func envVariable(flag string) string {
	if flag == "redis" {
		return "EVTLOG_REDIS_URL"
	}
	return "EVTLOG_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// fieldFlags maps the Field of an [evtlog.ConfigError] to the flag that sets the field. A non-empty
// hint replaces a library hint that mentions Go fields.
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
	"Bootstrap": {"--bootstrap", "use --peers to join a cluster, or --bootstrap to create one"},
	"Listen":    {"--listen", "enable TLS with --tls-cert, --tls-key and --tls-ca, listen on 127.0.0.1, or pass --allow-insecure-network"},
}

// withFlagNames rewrites a configuration error so that it names a flag instead of a Go field. text
// is the message for err, and is returned unchanged if no flag corresponds to the error.
func withFlagNames(text string, err error) string {
	e, ok := errors.AsType[*evtlog.ConfigError](err)
	if !ok || fieldFlags[e.Field].flag == "" {
		return text
	}
	isStreamName := e.Field == "Name" && !errors.Is(e, replicaapi.ErrBadRequest)
	if isStreamName { // --name is the name of an archive node
		return text
	}
	renamed := *e
	renamed.Field = fieldFlags[e.Field].flag
	renamed.Hint = cmp.Or(fieldFlags[e.Field].hint, e.Hint)
	return renamed.Error()
}

// completionTimeout limits how long shell completion waits for Redis or a server.
const completionTimeout = 2 * time.Second

// arguments holds the parsed positional arguments of a command. Fields that the command does not
// declare stay empty.
type arguments struct {
	stream        evtlog.StreamName
	group, member string
	record        evtlog.ID
}

// declareArgs declares the positional arguments of cmd and their shell completion. Each element of
// wanted is STREAM, GROUP, CONSUMER or RECORD. The parsed values are stored in names.
func (a *app) declareArgs(cmd *cobra.Command, names *arguments, wanted ...string) {
	for _, name := range wanted {
		cmd.Use += " " + name
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > len(wanted) {
			return argumentError(cmd, fmt.Sprintf("unexpected argument %q", args[len(wanted)]))
		}
		if len(args) < len(wanted) {
			return argumentError(cmd, "missing argument "+wanted[len(args)])
		}
		return names.parse(args, wanted...)
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(wanted) || wanted[len(args)] == "RECORD" {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.completeNames(cmd, args, wanted), cobra.ShellCompDirectiveNoFileComp
	}
}

// parse validates and stores args. wanted[i] is the kind of args[i], such as "STREAM".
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
		case "CONSUMER":
			n.member = arg
			err = keyspace.CheckMember(arg)
		}
		if err != nil {
			return usageError(err)
		}
	}
	return nil
}

// completeNames returns the streams, groups or consumers that can follow args, for shell
// completion. Because the user is waiting, it opens no directory or archive and returns nothing
// after an error or a timeout.
func (a *app) completeNames(cmd *cobra.Command, args, wanted []string) []string {
	var given arguments
	if err := errors.Join(given.parse(args, wanted...), readEnvironment(cmd), a.findServer(cmd)); err != nil {
		return nil
	}
	if a.server == nil && a.archive.data.dir != "" {
		return nil
	}
	a.archive = archiveFlags{}
	a.stderr = io.Discard
	ctx, cancel := context.WithTimeout(cmd.Root().Context(), completionTimeout)
	defer cancel()
	switch len(args) {
	case 0:
		streams, _ := execute(ctx, a, operation.ListStreams{})
		return mapSlice(streams, func(s operation.Stream) string { return string(s.Name) })
	case 1:
		groups, _ := execute(ctx, a, operation.ListGroups{Stream: given.stream})
		return mapSlice(groups, func(g operation.Group) string { return g.Group })
	}
	group, _ := execute(ctx, a, operation.DescribeGroup{Stream: given.stream, Group: given.group})
	return mapSlice(group.Members, func(m runtime.Member) string { return m.Name })
}

// addKeyFlag declares and validates --key.
func addKeyFlag(cmd *cobra.Command, key *string, help string) {
	cmd.Flags().StringVar(key, "key", "", help)
	beforeRun(cmd, func() error { return checkName("key", *key, evtlog.CheckKey) })
}
