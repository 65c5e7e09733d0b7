package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/strictyaml"
)

// connectionFlags may also come from the environment and from a context, in this order.
// The names are the same everywhere: --tls-ca is $EVTLOG_TLS_CA, and tls-ca in the file.
var connectionFlags = []string{"redis", "server", "nodes", "cluster", "archive", "bucket", "tls-cert", "tls-key", "tls-ca"}

// contexts is the file of named connection settings.
type contexts struct {
	// Current is the context that is used if none is asked for.
	Current  string                       `yaml:"current"`
	Contexts map[string]map[string]string `yaml:"contexts"`
}

// contextsFile is $EVTLOG_CONTEXTS, else contexts.yaml in the user's configuration.
func contextsFile() (string, error) {
	if path := os.Getenv("EVTLOG_CONTEXTS"); path != "" {
		return path, nil
	}
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "evtlog", "contexts.yaml"), err
}

// readContexts returns the file's content. The file may be missing, unless $EVTLOG_CONTEXTS names it.
func readContexts() (c contexts, err error) {
	path, err := contextsFile()
	if err != nil {
		return c, nil //nolint:nilerr // without a home there is no file
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && os.Getenv("EVTLOG_CONTEXTS") == "" {
		return c, nil
	}
	if err == nil {
		err = strictyaml.Decode(text, &c)
	}
	if err != nil {
		return c, usage(fmt.Errorf("contexts: %s: %w", path, err))
	}
	for name, settings := range c.Contexts {
		for key := range settings {
			if !slices.Contains(connectionFlags, key) {
				return c, usage(fmt.Errorf("contexts: %s: in the context %s, %s is unknown; use %s", path, name, strictyaml.Key(key), strings.Join(connectionFlags, ", ")))
			}
		}
	}
	return c, nil
}

// settings returns the settings of a context, the current one if name is "".
func (c contexts) settings(name string) (map[string]string, error) {
	if name == "" {
		name = c.Current
	}
	settings, ok := c.Contexts[name]
	if !ok && name != "" {
		return nil, usage(fmt.Errorf("there is no context %q; there are: %s", name, strings.Join(slices.Sorted(maps.Keys(c.Contexts)), ", ")))
	}
	return settings, nil
}

// connect fills in the connection flags of a command that were not given.
func (a *app) connect(cmd *cobra.Command) error {
	all, err := readContexts()
	if err != nil {
		return err
	}
	settings, err := all.settings(cmp.Or(a.context, os.Getenv("EVTLOG_CONTEXT")))
	if err != nil {
		return err
	}
	for _, name := range connectionFlags {
		flag := cmd.Flags().Lookup(name)
		if flag == nil || flag.Changed {
			continue
		}
		if value := setting(cmd, name, settings); value != "" {
			if err := flag.Value.Set(value); err != nil {
				return usage(fmt.Errorf("%s, from the environment or a context: %w", name, err))
			}
		}
	}
	return nil
}

// setting returns the value of a connection flag that was not given, "" for none. --archive
// and --nodes both name the archive: a flag for one hides variables and settings for the
// other, and a variable hides settings.
func setting(cmd *cobra.Command, name string, settings map[string]string) string {
	other := map[string]string{"archive": "nodes", "nodes": "archive"}[name]
	if other != "" && cmd.Flags().Changed(other) {
		return ""
	}
	value := os.Getenv(variable(name))
	if value == "" && (other == "" || os.Getenv(variable(other)) == "") {
		value = settings[name]
	}
	return value
}

// variable is the environment variable of a connection flag.
func variable(flag string) string {
	if flag == "redis" {
		return "EVTLOG_REDIS_URL"
	}
	return "EVTLOG_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

func (a *app) contextCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "context",
		Short: "List the named connection settings",
		Long: "Connection settings come from flags, then from the environment, then from a named\n" +
			"context. Contexts stand in a file, $EVTLOG_CONTEXTS or contexts.yaml in the folder\n" +
			"evtlog of your configuration:\n\n" +
			"  current: local\n" +
			"  contexts:\n" +
			"    local:\n" +
			"      redis: redis://127.0.0.1:6379\n" +
			"    prod:\n" +
			"      redis: rediss://reader:secret@redis.example:6379\n" +
			"      nodes: archive-1:7461,archive-2:7461,archive-3:7461\n" +
			"      tls-ca: /etc/evtlog/ca.pem\n\n" +
			"--context or $EVTLOG_CONTEXT chooses one. This command shows no passwords.",
		Args: noArgs,
		RunE: func(*cobra.Command, []string) error {
			all, err := readContexts()
			if err != nil {
				return err
			}
			return a.showContexts(all)
		},
	}
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) showContexts(all contexts) error {
	type view struct {
		Name     string   `json:"name"`
		Current  bool     `json:"current"`
		Settings []string `json:"settings"`
	}
	views, rows := []view{}, [][2]string{}
	for _, name := range slices.Sorted(maps.Keys(all.Contexts)) {
		v := view{Name: name, Current: name == all.Current, Settings: slices.Sorted(maps.Keys(all.Contexts[name]))}
		label := name
		if v.Current {
			label += " (current)"
		}
		views, rows = append(views, v), append(rows, [2]string{label, strings.Join(v.Settings, ", ")})
	}
	return a.show(views, rows)
}
