package redisconn

import (
	"errors"
	"io"
	"net"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestErrorRepliesAreClassified(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		message  string
		class    Class
		sentinel error
		closes   bool
	}{
		{"OOM command not allowed when used memory > 'maxmemory'.", Backpressure, evtlog.ErrOutOfMemory, false},
		{"MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.", Backpressure, evtlog.ErrNotPersisting, false},
		{"NOREPLICAS Not enough good replicas to write.", Backpressure, evtlog.ErrUnavailable, false},
		{"BUSY Redis is busy running a script.", Backpressure, evtlog.ErrUnavailable, false},
		{"UNKILLABLE Sorry the script already executed write commands", Backpressure, evtlog.ErrUnavailable, false},
		{"TRYAGAIN Multiple keys request during rehashing of slot", Backpressure, evtlog.ErrUnavailable, false},
		{"ERR max number of clients reached", Backpressure, evtlog.ErrUnavailable, true},
		{"LOADING Redis is loading the dataset in memory", Transient, evtlog.ErrUnavailable, true},
		{"MASTERDOWN Link with MASTER is down", Transient, evtlog.ErrUnavailable, true},
		{"CLUSTERDOWN The cluster is down", Transient, evtlog.ErrUnavailable, true},
		{"READONLY You can't write against a read only replica.", Topology, evtlog.ErrReadOnlyReplica, true},
		{"MOVED 3999 127.0.0.1:6381", Topology, evtlog.ErrServer, true},
		{"ASK 3999 127.0.0.1:6381", Topology, evtlog.ErrServer, true},
		{"NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option", Topology, evtlog.ErrNoGroup, false},
		{"UNBLOCKED the stream key no longer exists", Topology, evtlog.ErrNoGroup, false},
		{"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)", Topology, evtlog.ErrUnavailable, true},
		{"WRONGTYPE Operation against a key holding the wrong kind of value", Terminal, evtlog.ErrWrongType, false},
		{"NOAUTH Authentication required.", Terminal, evtlog.ErrDenied, true},
		{"WRONGPASS invalid username-password pair or user is disabled.", Terminal, evtlog.ErrDenied, false},
		{"NOPERM this user has no permissions to run the 'xadd' command", Terminal, evtlog.ErrDenied, false},
		{"DENIED Redis is running in protected mode", Terminal, evtlog.ErrDenied, true},
		{"ERR AUTH <password> called without any password configured for the default user.", Terminal, evtlog.ErrDenied, false},
		{"ERR DB index is out of range", Terminal, evtlog.ErrServer, false},
		{"ERR unknown command 'XAUTOCLAIM', with args beginning with: ", Terminal, evtlog.ErrServer, false},
		{"ERR unknown subcommand 'ID'. Try CLIENT HELP.", Terminal, evtlog.ErrServer, false},
		{"ERR The ID specified in XADD is equal or smaller than the target stream top item", Caller, evtlog.ErrNonMonotonic, false},
		{"ERR The ID specified in XADD must be greater than 0-0", Caller, evtlog.ErrNonMonotonic, false},
		{"ERR The stream has exhausted the last possible ID, unable to add more items", Caller, evtlog.ErrNonMonotonic, false},
		{"BUSYGROUP Consumer Group name already exists", Caller, evtlog.ErrServer, false},
		{"CROSSSLOT Keys in request don't hash to the same slot", Caller, evtlog.ErrServer, false},
		{"EXECABORT Transaction discarded because of previous errors.", Caller, evtlog.ErrServer, false},
		{"ERR syntax error", Caller, evtlog.ErrServer, false},
		{"", Caller, evtlog.ErrServer, false},
	} {
		err := Rejection("XADD cm/feed", "h:1", c.message)
		if err.Class != c.class || !errors.Is(err, c.sentinel) || ruleFor(c.message).closes != c.closes {
			t.Errorf("%q: class %s, %v, closes %v", c.message, err.Class, err.sentinel, ruleFor(c.message).closes)
		}
	}
}

func TestEveryRuleIsReachableAndGivesAdvice(t *testing.T) {
	t.Parallel()
	for _, r := range rules {
		if r.class < Transient || r.class > Caller || r.sentinel == nil || r.advice == "" {
			t.Errorf("row %q is incomplete", r.prefix)
		}
		if got := ruleFor(r.prefix); got.prefix != r.prefix {
			t.Errorf("row %q is never reached, %q comes first", r.prefix, got.prefix)
		}
	}
}

func TestServerErrorText(t *testing.T) {
	t.Parallel()
	err := Rejection("XADD cm/feed", "h:1", "OOM command not allowed")
	const want = "Redis at h:1 rejected \"XADD cm/feed\": OOM command not allowed; raise maxmemory or lower the stream's retention, and try again"
	if err.Error() != want {
		t.Fatalf("got %q", err)
	}
}

// Only an established connection can have commands whose outcome is uncertain.
func TestConnErrorGivesAdvice(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		err  ConnError
		want string
	}{
		{ConnError{Op: "XADD q/s", Addr: "h:1", Err: io.EOF}, `no valid reply from Redis at h:1 to "XADD q/s", which may or may not have run: EOF`},
		{ConnError{Op: "PING", Addr: "h:1", Err: errClientClosed}, "runtime or component has stopped"},
		{ConnError{Op: opConnect, Addr: inProcessAddr, Err: net.ErrClosed}, "cannot connect to the in-process Redis: use of closed network connection"},
		{ConnError{Op: "PING", Addr: "h:1", Err: &net.OpError{Op: "read", Net: "tcp", Addr: &net.TCPAddr{Port: 1}, Err: io.EOF}}, `no valid reply from Redis at h:1 to "PING", which may or may not have run: EOF`},
		{ConnError{Op: opConnect, Addr: "h:1", Err: io.EOF}, "cannot connect to Redis at h:1: EOF; check that Redis is running and that the URL is correct"},
		{ConnError{Op: opConnect, Addr: "h:1", Err: net.ErrClosed}, "cannot connect to Redis at h:1: use of closed network connection"},
	} {
		if got := c.err.Error(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestCheckVersion(t *testing.T) {
	t.Parallel()
	for version, ok := range map[string]bool{
		"": true, "unstable": true, "7.0.15": true, "7.0.5": true, "7": false, "7.2.4": true, "8.4.0-rc1": true, "255.255.255": true,
		"5.0.7": false, "6.0.20": false, "6.2.14": false, "7.0.0": false, "7.0.4": false, "6.2": false,
	} {
		reason, got := checkVersion(version)
		if got != ok || ok != (reason == "") {
			t.Errorf("%q: %v, %q", version, got, reason)
		}
	}
}
