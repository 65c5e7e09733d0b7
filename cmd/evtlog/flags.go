package main

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/timearg"
)

// before adds a check that runs before a command does anything.
func before(cmd *cobra.Command, check func() error) {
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

// idle rejects flags that have no effect in this combination. why names the flag that is
// missing or excludes them.
func idle(cmd *cobra.Command, why string, names ...string) error {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			return usage(fmt.Errorf("--%s has no effect %s; leave one of them out", name, why))
		}
	}
	return nil
}

// named checks the name in a flag that may be left out.
func named(flag, value string, check func(string) error) error {
	if value == "" {
		return nil
	}
	if err := check(value); err != nil {
		return usage(fmt.Errorf("--%s: %w", flag, err))
	}
	return nil
}

func positive(flag string, d time.Duration) error {
	if d <= 0 {
		return usage(fmt.Errorf("--%s %s must be positive", flag, d))
	}
	return nil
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
	return cmp.Or(err, v.Value.Set(d.String()))
}
