package main

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// fieldName finds what speaks of a field of a Go configuration.
var fieldName = regexp.MustCompile(`\b(?:[A-Z][a-z]+){2,}\b|\b(?:Config|Addresses|Peers|Bootstrap|Rejoin|Dir)\b|\b(?:ID|Cluster|Node) ["=]`)

// Flags that cannot be obeyed are rejected before anything is dialled: nothing
// listens on port 1.
func TestFlagsThatCannotBeObeyed(t *testing.T) {
	t.Setenv("EVTLOG_REDIS_URL", "redis://127.0.0.1:1")
	const where = " q/s"
	for line, want := range map[string]string{
		// A variable of a script that is not set must not widen what a command does.
		"replay --redis=" + where:                                            "--redis",
		"replay --archive=" + where:                                          "--archive",
		"replay --nodes=" + where:                                            "--nodes",
		"replay --from=" + where:                                             "--from",
		"dead retry --yes --id=" + where:                                     "--id",
		"dead retry --yes --group=" + where:                                  "--group",
		"dead ls --to=" + where:                                              "--to",
		"archive verify --file=":                                             "--file",
		"archive status --nodes=":                                            "--nodes",
		"archive serve --dir=":                                               "--dir",
		"replay --tls-cert c" + where:                                        "--tls-cert",
		"replay --cluster c --archive f" + where:                             "--cluster",
		"replay --archive-timeout 1s" + where:                                "--archive-timeout",
		"replay --nodes h:1 --archive f" + where:                             "--archive and --nodes",
		"doctor --nodes h:1 --archive f":                                     "--archive and --nodes",
		"replay --nodes h:1 --archive-timeout -1s" + where:                   "--archive-timeout -1s",
		"replay --nodes h" + where:                                           `--nodes "h"`,
		"archive status --nodes http://h:1":                                  `--nodes "http://h:1"`,
		"archive status --timeout 0":                                         "--timeout 0s",
		"archive status --timeout -1s":                                       "--timeout -1s",
		"archive verify --file d --nodes h:1":                                "--nodes",
		"archive verify --file d --timeout 1s":                               "--timeout",
		"archive serve --dir d --name a --cluster c --bootstrap --non-voter": "--non-voter",
		"append --timeout 0" + where:                                         "--timeout 0s",
		"group seek --to head --dry-run" + where:                             "GROUP is missing",
		"group remove-member --yes" + where + " g":                           "MEMBER is missing",
		"group remove-member --min-idle 0 --yes" + where + " g m":            "--min-idle 0s",
		"group remove-member --successor a/b --yes" + where + " g m":         "--successor",
		"group info" + where + " a/b":                                        "group name",
		"dead ls --group a/b" + where:                                        "--group",
		"archive recover --yes":                                              "--dir, --name and --cluster",
		"help nonsense":                                                      "nonsense",
		"help stream nonsense":                                               "nonsense",
	} {
		if code, out, stderr := cli(t, "", strings.Fields(line)...); code != exitUsage || !strings.Contains(stderr, want) || out != "" {
			t.Errorf("%s: exit %d, want %d with %q; printed %q; stderr: %s", line, code, exitUsage, want, out, stderr)
		}
	}
}

// A file or directory that is not there is a mistake in the command line.
func TestAbsentFiles(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	absent := filepath.Join(t.TempDir(), "absent")
	for _, line := range []string{
		"replay --redis " + srv.URL() + " q/s --archive " + absent,
		"archive verify --file " + absent,
		"archive compact --dir " + absent,
		"archive compact --dir " + t.TempDir(),
		"archive status --tls-cert " + absent + " --tls-key k --tls-ca a",
		"archive recover --dry-run --name a --cluster c --dir " + absent,
	} {
		if code, _, stderr := cli(t, "", strings.Fields(line)...); code != exitUsage || strings.HasPrefix(stderr, "evtlog: evtlog") {
			t.Errorf("%s: exit %d: %s", line, code, stderr)
		}
	}
}

// What is rejected is named by its flag, not by a field of a configuration.
func TestErrorsNameFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	node := "archive serve --dir " + dir + " --name a --cluster c"
	for line, want := range map[string]string{
		"replay q/s --redis nowhere":               "--redis or $EVTLOG_REDIS_URL",
		"append q/s --redis nowhere":               "--redis or $EVTLOG_REDIS_URL",
		"doctor --redis nowhere":                   "",
		"archive serve":                            "--dir",
		"archive serve --dir " + dir:               "--name",
		"archive serve --dir " + dir + " --name a": "--cluster",
		node: "name the --peers to join, or give --bootstrap",
		node + " --bootstrap --listen 0.0.0.0:7461":                     "--allow-insecure-network",
		node + " --bootstrap --peers nowhere":                           "--peers",
		node + " --bootstrap --advertise nowhere":                       "--advertise",
		"archive recover --dry-run --name a/b --cluster c --dir " + dir: "--name",
	} {
		code, out, stderr := cli(t, "", strings.Fields(line)...)
		if code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, want %d with %q; stderr: %s", line, code, exitUsage, want, stderr)
		}
		if name := fieldName.FindString(out + stderr); name != "" {
			t.Errorf("%s: it speaks of the field %s: %s%s", line, name, out, stderr)
		}
	}
}

func TestUnknownFlagNamesTheNextStep(t *testing.T) {
	t.Parallel()
	o := operator{t: t}
	o.run("group pause shop/orders mail --yes", false, "needs no confirmation")
	o.run("group pause shop/orders mail --dry-run", false, `see "evtlog group pause --help"`)
	o.run("group rm shop/orders mail --yes", false, `see "evtlog group --help"`)
}
