package doctor

import (
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/runtime"
)

// stateOf returns the state of the named check, or "" if the check is missing.
func stateOf(list []Diagnosis, check string) State {
	for _, d := range list {
		if d.Check == check {
			return d.State
		}
	}
	return ""
}

func TestDiagnoseOpen(t *testing.T) {
	for name, c := range map[string]struct {
		err    error
		check  string
		states int
	}{
		"fine":         {nil, "", 2},
		"old server":   {&redislog.VersionError{Version: "7.0.1", Addr: "a:1"}, "version", 2},
		"foreign":      {&redislog.FormatError{Addr: "a:1", Value: "x"}, "wire format", 2},
		"not reached":  {&redislog.ConnError{Op: "connect", Err: errors.New("refused")}, "redis", 1},
		"not admitted": {&redislog.ServerError{}, "redis", 1},
	} {
		list := diagnoseOpen("a:1", c.err)
		if len(list) != c.states || c.err != nil && (stateOf(list, c.check) != Failed || list[len(list)-1].Err == nil) || c.err == nil && stateOf(list, "redis") != OK {
			t.Errorf("%s: %+v", name, list)
		}
	}
}

func TestDiagnoseServer(t *testing.T) {
	good := redislog.ServerInfo{Version: "7.0.15", Role: "master", Mode: "standalone", AppendOnly: "yes", AppendFsync: "always", MaxMemory: 100, MaxMemoryPolicy: "noeviction"}
	for name, c := range map[string]struct {
		change func(i *redislog.ServerInfo)
		check  string
		want   State
	}{
		"fine":                 {func(*redislog.ServerInfo) {}, "eviction", OK},
		"no version":           {func(i *redislog.ServerInfo) { i.Version = "" }, "version", Unknown},
		"a replica":            {func(i *redislog.ServerInfo) { i.Role = "slave" }, "role", Failed},
		"a cluster":            {func(i *redislog.ServerInfo) { i.Mode = "cluster" }, "role", OK},
		"no role":              {func(i *redislog.ServerInfo) { i.Role = "" }, "role", Unknown},
		"snapshots":            {func(i *redislog.ServerInfo) { i.AppendOnly, i.Save = "no", "3600 1" }, "persistence", Warning},
		"nothing on disk":      {func(i *redislog.ServerInfo) { i.AppendOnly = "no" }, "persistence", Failed},
		"it does not tell":     {func(i *redislog.ServerInfo) { i.AppendOnly = "" }, "persistence", Unknown},
		"evicts":               {func(i *redislog.ServerInfo) { i.MaxMemoryPolicy = "allkeys-lru" }, "eviction", Failed},
		"would evict":          {func(i *redislog.ServerInfo) { i.MaxMemoryPolicy, i.MaxMemory = "allkeys-lru", 0 }, "eviction", Warning},
		"evicts leases":        {func(i *redislog.ServerInfo) { i.MaxMemoryPolicy = "volatile-lru" }, "eviction", Warning},
		"the policy is hidden": {func(i *redislog.ServerInfo) { i.MaxMemoryPolicy = "" }, "eviction", Unknown},
		"small nodes":          {func(i *redislog.ServerInfo) { i.Warnings = []string{"stream-node-max-bytes 1"} }, "settings", Warning},
	} {
		i := good
		c.change(&i)
		list := diagnoseServer(i)
		if got := stateOf(list, c.check); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
		for _, d := range list {
			if d.Check != c.check && d.State != OK {
				t.Errorf("%s: %+v", name, d)
			}
		}
	}
}

func TestDiagnoseClock(t *testing.T) {
	for ahead, want := range map[time.Duration]State{
		0: OK, 999 * time.Millisecond: OK, time.Second: Warning, -2 * time.Second: Warning, time.Minute: Failed, -time.Hour: Failed,
	} {
		if got := diagnoseClock(ahead); got.State != want {
			t.Errorf("%s ahead: %+v", ahead, got)
		}
	}
}

func TestDiagnoseStream(t *testing.T) {
	low, err := evtid.Make(1_800_000_000_000, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	high := low.Next()
	info := runtime.StreamInfo{Exists: true, Length: 2, Last: low}
	known := runtime.Lag{Group: "g", Exact: true, Records: 2}
	for name, c := range map[string]struct {
		f     streamFacts
		check string
		want  State
	}{
		"fine":                       {streamFacts{info: info}, "stream q/s", OK},
		"from the future":            {streamFacts{info: info, now: low.Time().Add(-time.Hour)}, "stream q/s", Failed},
		"dead letters":               {streamFacts{info: info, openDeadLetters: 1}, "dead letters q/s", Warning},
		"archived":                   {streamFacts{info: info, hasArchive: true, watermark: low, publishedWatermark: low}, "archived q/s", OK},
		"nothing archived":           {streamFacts{info: info, hasArchive: true}, "archived q/s", Warning},
		"set back":                   {streamFacts{info: info, hasArchive: true, watermark: high, publishedWatermark: low}, "archived q/s", Warning},
		"a group":                    {streamFacts{info: info, lags: []runtime.Lag{known}}, "group q/s/g", OK},
		"a group of unknown lag":     {streamFacts{info: info, lags: []runtime.Lag{{Group: "g", Why: "x"}}}, "group q/s/g", Unknown},
		"a group that loses records": {streamFacts{info: info, lags: []runtime.Lag{{Group: "g", Exact: true, Lagging: true}}}, "group q/s/g", Warning},
	} {
		c.f.name = "q/s"
		if c.f.now.IsZero() {
			c.f.now = low.Time()
		}
		if got := stateOf(diagnoseStream(c.f), c.check); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestDiagnoseNodes(t *testing.T) {
	down := node{address: "a:1", err: errors.New("refused")}
	leads := node{address: "b:1", status: archive.NodeStatus{Node: "b", State: "Leader"}}
	follows := node{address: "c:1", status: archive.NodeStatus{Node: "c", State: "Follower", LeaderID: "b"}}
	sick := node{address: "d:1", status: archive.NodeStatus{Node: "d", State: "Follower", Checks: []archive.NodeCheck{{Name: "disk", Detail: "full"}}}}
	for name, c := range map[string]struct {
		nodes         []node
		first, leader State
	}{
		"all well":       {[]node{leads, follows}, OK, OK},
		"one is down":    {[]node{down, leads}, Failed, OK},
		"only followers": {[]node{follows}, OK, OK},
		"no leader":      {[]node{sick}, Failed, Failed},
		"all are down":   {[]node{down}, Failed, Failed},
	} {
		list := diagnoseNodes(c.nodes)
		if list[0].State != c.first || stateOf(list, "leader") != c.leader || len(list) != len(c.nodes)+1 {
			t.Errorf("%s: %+v", name, list)
		}
	}
	if d := diagnoseFile("x", archive.ErrLocked); d.State != Unknown {
		t.Errorf("a file in use: %+v", d)
	}
	if d := diagnoseFile("x", archive.ErrCorrupt); d.State != Failed || !errors.Is(d.Err, archive.ErrCorrupt) {
		t.Errorf("a damaged file: %+v", d)
	}
}
