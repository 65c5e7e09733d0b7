package redistest

import (
	"slices"
	"strings"
	"testing"
)

// Feature is a capability of Redis that the in-process Redis deliberately lacks.
type Feature string

// Add a feature only for a difference that users of embedded.Start cannot observe. Any other
// difference is a bug.
const (
	Persistence Feature = "persistence"
	Replication Feature = "replicas, sentinels or a cluster"
	Users       Feature = "users, passwords or TLS"
	MemoryLimit Feature = "the memory limit of Redis"
	// Administration is settings, diagnostics and the commands of other programs.
	Administration Feature = "commands or settings that evtlog does not use"
)

// Needs skips t on the in-process Redis. Most tests need not call it: the arguments of [Start] and
// the commands of [Server.Do] and [Server.List] declare their features. A test that starts
// goroutines before such a command calls Needs first, so that they do not outlive it.
func Needs(t testing.TB, feature Feature) {
	t.Helper()
	if OnInProcessRedis() {
		t.Skipf("the in-process Redis lacks %s", feature)
	}
}

// featureOf has the feature of the arguments and commands that begin with a text.
var featureOf = []struct {
	feature  Feature
	prefixes []string
}{
	{Persistence, []string{"--appendonly", "--save", "SAVE", "BGSAVE", "BGREWRITEAOF", "INFO persistence", "CONFIG SET save", "DEBUG RELOAD", "DEBUG LOADAOF"}},
	{Replication, []string{"--replicaof", "--cluster-", "REPLICAOF", "ROLE", "FAILOVER", "DEBUG CHANGE-REPL-ID"}},
	{Users, []string{"--requirepass", "--user", "--tls-", "ACL", "CLIENT KILL USER"}},
	{MemoryLimit, []string{"--maxmemory", "CONFIG SET maxmemory"}},
	{Administration, []string{
		"--unixsocket", "--rename-command", "--client-", "--stream-", "--slowlog-",
		"CONFIG SET", "DEBUG", "DUMP", "SLOWLOG", "INFO stats", "INFO errorstats",
	}},
}

// needsFor declares the feature of an argument or a command, if it has one.
func needsFor(t testing.TB, text string) {
	t.Helper()
	for _, row := range featureOf {
		if slices.ContainsFunc(row.prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) }) {
			Needs(t, row.feature)
		}
	}
}
