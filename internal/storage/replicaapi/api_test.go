package replicaapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// What a caller inside the process can branch on, one behind the wire can too.
func TestErrorsCrossTheWire(t *testing.T) {
	id := evtid.Max
	for _, err := range []error{
		&archive.ConflictError{Stream: "cm/feed", Prev: id.Prev(), Watermark: id},
		&NotLeaderError{LeaderID: "a", LeaderAddress: "h:1"},
		&UncertainError{Stream: "cm/feed", Prev: id.Prev(), Last: id, Err: errors.New("lost")},
		fmt.Errorf("x: %w", archive.ErrRejected), fmt.Errorf("x: %w", archive.ErrBehind), fmt.Errorf("x: %w", archive.ErrCorrupt),
		fmt.Errorf("x: %w", ErrForeignCluster), fmt.Errorf("x: %w", ErrDenied), fmt.Errorf("x: %w", ErrMembership),
		fmt.Errorf("x: %w", ErrRemoved), fmt.Errorf("x: %w", ErrNotReady), fmt.Errorf("x: %w", ErrBadRequest),
	} {
		got := FromWire(ToWire(err))
		for _, c := range classes {
			if errors.Is(err, c.err) != errors.Is(got, c.err) {
				t.Errorf("%v became %v: differs in %v", err, got, c.err)
			}
		}
		if got.Error() != err.Error() {
			t.Errorf("%q became %q", err, got)
		}
	}
	var c *archive.ConflictError
	if err := FromWire(ToWire(&archive.ConflictError{Stream: "cm/feed", Watermark: id})); !errors.As(err, &c) || c.Watermark != id || c.Stream != "cm/feed" {
		t.Errorf("%v", err)
	}
	if err := ToWire(nil); err != nil {
		t.Errorf("nil became %v", err)
	}
	if err := FromWire(context.Canceled); !errors.Is(err, context.Canceled) {
		t.Errorf("a context's error became %v", err)
	}
}

func TestStatusCrossesTheWire(t *testing.T) {
	want := archive.NodeStatus{
		Cluster: "prod-0123456789", Node: "a", Member: "a-0123456789", Address: "h:1", State: "Follower", LeaderID: "b-0123456789", LeaderAddress: "h:2",
		Term: 1, Last: 2, Committed: 3, Applied: 4, Chain: "05ff", Chains: []archive.ChainPoint{{Sequence: 1024, Chain: "06ff"}},
		LastContactMS: 7, Elections: 8, FileBytes: 9, ReceivedBytes: 10, CertificateExpires: 11, Bootstrap: true,
		Servers: []archive.ClusterMember{{ID: "a-0123456789", Address: "h:1", Voter: true, Silent: true}},
		Checks:  []archive.NodeCheck{{Name: "leader", OK: true, Required: true, Detail: "d"}},
		Streams: []archive.Stream{{Name: "cm/feed", Records: 12, Watermark: evtid.Max}},
		Alarms:  []string{"disk"},
	}
	for i, v := 0, reflect.ValueOf(want); i < v.NumField(); i++ {
		if v.Field(i).IsZero() {
			t.Errorf("the test does not set %s", v.Type().Field(i).Name)
		}
	}
	sent := &pb.StatusResponse{
		Cluster: "prod-0123456789", Node: "a", Member: "a-0123456789", Address: "h:1", State: "Follower", LeaderId: "b-0123456789", LeaderAddress: "h:2",
		Term: 1, Last: 2, Committed: 3, Applied: 4, Chain: []byte{5, 255}, Chains: []*pb.ChainPoint{{Sequence: 1024, Chain: []byte{6, 255}}},
		LastContactMs: 7, Elections: 8, FileBytes: 9, ReceivedBytes: 10, CertificateExpires: 11, Bootstrap: true,
		Servers: []*pb.Server{{Id: "a-0123456789", Address: "h:1", Voter: true, Silent: true}},
		Checks:  []*pb.Check{{Name: "leader", Ok: true, Required: true, Detail: "d"}},
		Streams: []*pb.Stream{{Name: "cm/feed", Records: 12, Watermark: evtid.Max.String()}},
		Alarms:  []string{"disk"},
	}
	if got := StatusFromWire(sent); !reflect.DeepEqual(got, want) {
		t.Errorf("%v\nbecame\n%+v", sent, got)
	}
	text, err := json.Marshal(want)
	var got archive.NodeStatus
	err = errors.Join(err, json.Unmarshal(text, &got))
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s\nbecame\n%+v: %v", text, got, err)
	}
}

func TestNames(t *testing.T) {
	id := NewID("prod-eu")
	if Name(id) != "prod-eu" || Name("prod") != "prod" || Name("") != "" || NewID("prod-eu") == id {
		t.Errorf("%s is named %s", id, Name(id))
	}
	for _, c := range []struct {
		a, b string
		same bool
	}{{"", id, true}, {id, id, true}, {"prod-eu", id, true}, {id, "prod-eu", true}, {"prod", id, false}, {id, NewID("prod-eu"), false}, {"a", "b", false}} {
		if SameCluster(c.a, c.b) != c.same {
			t.Errorf("%q and %q", c.a, c.b)
		}
	}
}

func TestAddresses(t *testing.T) {
	for s, ok := range map[string]bool{
		"node-1.example.org:7461": true, "10.0.0.1:7461": true, "[::1]:1": true,
		"": false, "a": false, "0.0.0.0:1": false, "[::]:2": false, ":1": false, "a:0": false,
	} {
		if err := CheckHostPort(s); (err == nil) != ok || err != nil && !errors.Is(err, ErrBadRequest) {
			t.Errorf("%q: %v", s, err)
		}
	}
	for listen, want := range map[string]bool{"127.0.0.1:1": true, "[::1]:1": true, "localhost:1": true, "0.0.0.0:1": false, ":1": false, "10.0.0.1:1": false, "x": false} {
		if IsLoopback(listen) != want {
			t.Errorf("IsLoopback(%q) = %t", listen, !want)
		}
	}
}
