package doctor

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/runtime"
)

// State is the outcome of one check of the doctor.
type State string

// The states of a check.
const (
	OK State = "ok"
	// Warning means that the component works now, but may cause data loss or delays later.
	Warning State = "warning"
	// Failed means that the component does not work or is losing records.
	Failed State = "failed"
	// Unknown means that the check could not run, for example because a permission is missing.
	Unknown State = "unknown"
)

// Diagnosis is one line of the doctor's report.
type Diagnosis struct {
	Check  string `json:"check"`
	State  State  `json:"state"`
	Detail string `json:"detail"`
	// Next is the recommended action, if there is one.
	Next string `json:"next,omitempty"`
	// Err determines the exit code of a failed check. It is not included in a server's reply.
	Err error `json:"-"`
}

// Thresholds for the clock skew between this machine and Redis. Skew matters because record IDs
// contain the writer's time, while reads by time use the reader's clock.
const (
	clockSkewWarning = time.Second
	clockSkewFailure = time.Minute
)

// diagnoseOpen turns the result of opening the connection into diagnoses.
func diagnoseOpen(addr string, err error) []Diagnosis {
	var (
		version *redislog.VersionError
		format  *redislog.FormatError
	)
	reachable := Diagnosis{Check: "redis", State: OK, Detail: "reachable (" + addr + ")"}
	switch {
	case err == nil:
		return []Diagnosis{reachable, {Check: "wire format", State: OK, Detail: "compatible with this version of evtlog"}}
	case errors.As(err, &version):
		reachable.Detail = "reachable (" + version.Addr + ")"
		return []Diagnosis{reachable, failedWith("version", err)}
	case errors.As(err, &format):
		reachable.Detail = "reachable (" + format.Addr + ")"
		return []Diagnosis{reachable, failedWith("wire format", err)}
	}
	return []Diagnosis{failedWith("redis", err)}
}

// diagnoseServer evaluates the version, role, persistence and eviction policy of one Redis server.
func diagnoseServer(i redislog.ServerInfo) []Diagnosis {
	version := Diagnosis{Check: "version", State: OK, Detail: i.Version}
	if i.Version == "" {
		version = Diagnosis{Check: "version", State: Unknown, Detail: "Redis did not report its version", Next: "allow the Redis user to run INFO"}
	}
	role := Diagnosis{Check: "role", State: OK, Detail: fmt.Sprintf("%s, %s, %s", i.Role, i.Mode, quantity(max(i.Replicas, 0), "replica"))}
	switch {
	case i.Role == "" || i.Mode == "":
		role = Diagnosis{Check: "role", State: Unknown, Detail: "Redis did not report its role"}
	case i.Role != "master":
		role = failed("role", "this Redis is a "+i.Role+" and rejects appends", "point the URL at the primary")
	case i.Mode != "standalone" && i.Mode != "cluster":
		role = failed("role", "Redis runs in "+i.Mode+" mode, which is not supported", "connect to a standalone primary or a Redis Cluster")
	}
	list := []Diagnosis{version, role, diagnosePersistence(i), diagnoseEviction(i)}
	if i.HidesReplicationID {
		list = append(list, Diagnosis{
			Check: "replication ID", State: Warning,
			Detail: "Redis hides its replication ID, so evtlog notices a restart or failover only if connections break, and the guarantee of commit durability does not hold behind a proxy that hides failovers",
			Next:   "allow the Redis user to run INFO, or connect without the proxy",
		})
	}
	for _, warning := range i.Warnings {
		alreadyReported := strings.Contains(warning, "maxmemory-policy") || strings.Contains(warning, "set appendonly yes")
		if !alreadyReported && version.State == OK && role.State == OK {
			list = append(list, Diagnosis{Check: "settings", State: Warning, Detail: warning})
		}
	}
	return list
}

func diagnosePersistence(i redislog.ServerInfo) Diagnosis {
	const check = "persistence"
	switch {
	case i.AppendOnly == "":
		return Diagnosis{Check: check, State: Unknown, Detail: "Redis did not report its persistence settings", Next: "check appendonly and save in the Redis configuration"}
	case i.AppendOnly == "yes":
		return Diagnosis{Check: check, State: OK, Detail: "appendonly yes, appendfsync " + i.AppendFsync}
	case i.Save == "":
		return failed(check, "persistence is disabled, so a Redis restart loses all unarchived records", "set appendonly yes")
	}
	return Diagnosis{Check: check, State: Warning, Detail: "snapshots only (save " + i.Save + "), so a Redis crash loses unarchived records appended since the last snapshot", Next: "set appendonly yes"}
}

func diagnoseEviction(i redislog.ServerInfo) Diagnosis {
	const check, next = "eviction", "set maxmemory-policy noeviction"
	switch p := i.MaxMemoryPolicy; {
	case p == "":
		return Diagnosis{Check: check, State: Unknown, Detail: "Redis did not report its eviction policy", Next: next}
	case p == "noeviction":
		return Diagnosis{Check: check, State: OK, Detail: p}
	case i.MaxMemory == 0:
		return Diagnosis{Check: check, State: Warning, Detail: p + " will evict Redis keys if maxmemory is ever set", Next: next}
	case strings.HasPrefix(p, "allkeys-"):
		return failed(check, p+" can evict entire streams and their consumer groups", next)
	default:
		return Diagnosis{Check: check, State: Warning, Detail: p + " can evict idempotency keys and leases, so a retry can be stored twice, and Commit durability is refused", Next: next}
	}
}

// diagnoseClock evaluates clock skew. ahead is the Redis clock minus the local clock.
func diagnoseClock(ahead time.Duration) Diagnosis {
	d := Diagnosis{Check: "clock", State: OK, Detail: fmt.Sprintf("the Redis clock and the local clock differ by %s", ahead.Abs().Round(time.Millisecond))}
	if ahead.Abs() >= clockSkewWarning {
		d.State = Warning
		direction := "ahead of"
		if ahead < 0 {
			direction = "behind"
		}
		d.Detail = fmt.Sprintf("the Redis clock is %s %s the local clock", ahead.Abs().Round(time.Millisecond), direction)
		d.Next = "synchronize both clocks with NTP"
	}
	if ahead.Abs() >= clockSkewFailure {
		return failed(d.Check, d.Detail, d.Next)
	}
	return d
}

// streamFacts holds the observations from which one stream is diagnosed.
type streamFacts struct {
	name string
	info runtime.StreamInfo
	now  time.Time
	lags []runtime.Lag
	// pending maps each group name to a summary of the group's pending records.
	pending map[string]pendingFacts
	// hasArchive reports whether an archive is available. watermark is the ID of the newest record
	// in that archive, and publishedWatermark is the copy of the watermark that Redis stores.
	hasArchive         bool
	watermark          evtid.ID
	publishedWatermark evtid.ID
	// lastRemoved is true if the record with the ID info.Last is no longer in Redis.
	lastRemoved bool
	// openDeadLetters is a lower bound if deadLettersErr is set.
	openDeadLetters int64
	deadLettersErr  error
}

// diagnoseStream evaluates one stream and its groups.
func diagnoseStream(f streamFacts) []Diagnosis {
	d := Diagnosis{Check: "stream " + f.name, State: OK, Detail: fmt.Sprintf("%s in Redis, last ID %s", quantity(f.info.Length, "record"), idAndTime(f.info.Last))}
	if ahead := f.info.Last.Time().Sub(f.now); !f.info.Last.IsZero() && ahead > clockSkewFailure {
		d = failed(d.Check, fmt.Sprintf("the last ID %s is %s ahead of the local clock, so new records receive future timestamps and reads by time can miss them", f.info.Last, ahead.Round(time.Second)), `synchronize the clocks with NTP, and if they are correct, see "Record timestamps are wrong" in docs/operate/monitoring.md`)
	}
	list := []Diagnosis{d}
	if f.hasArchive {
		list = append(list, diagnoseArchived(f))
	}
	if f.removedUnarchived() {
		detail := fmt.Sprintf("records were removed before they were archived: the archive ends at %s, and the last record, %s, is no longer in Redis", idAndTime(f.archivedThrough()), f.info.Last)
		list = append(list, failed("records "+f.name, detail, useRetention))
	}
	for _, l := range f.lags {
		list = append(list, diagnoseGroup(f, l))
	}
	return append(list, diagnoseDeadLetters(f)...)
}

// diagnoseDeadLetters returns nothing if the stream is known to have no open dead letter.
func diagnoseDeadLetters(f streamFacts) []Diagnosis {
	d := Diagnosis{Check: "dead letters " + f.name, State: Unknown, Detail: quantity(f.openDeadLetters, "open dead letter")}
	if f.openDeadLetters > 0 {
		d.State = Warning
		d.Next = fmt.Sprintf(`run "evtlog dead list %s"`, f.name)
	} else if f.deadLettersErr == nil {
		return nil
	}
	if f.deadLettersErr != nil {
		d.Detail = fmt.Sprintf("at least %s, count incomplete: %v", d.Detail, f.deadLettersErr)
	}
	return []Diagnosis{d}
}

// useRetention is the advice for a stream from which another Redis client removes records.
const useRetention = "use evtlog's retention setting instead of MAXLEN, XTRIM, XDEL, XDELEX or XACKDEL"

func (f streamFacts) archivedThrough() evtid.ID {
	return evtid.Later(f.watermark, f.publishedWatermark)
}

// removedUnarchived reports whether the stream's last record was removed from Redis before it was
// archived.
func (f streamFacts) removedUnarchived() bool {
	watermark := f.archivedThrough()
	return !watermark.IsZero() && watermark.Less(f.info.Last) && f.lastRemoved
}

// diagnoseArchived compares the archive's watermark with the last ID in Redis.
func diagnoseArchived(f streamFacts) Diagnosis {
	check := "archived " + f.name
	switch {
	case f.info.Last.Less(f.watermark):
		return Diagnosis{Check: check, State: Warning, Detail: fmt.Sprintf("the stream was deleted or rolled back in Redis: it ends at %q, but the archive ends at %s", f.info.Last, f.watermark), Next: "check that new records receive higher IDs than the archived ones"}
	case f.watermark.IsZero() && !f.info.Last.IsZero():
		return Diagnosis{Check: check, State: Warning, Detail: "no records have been archived", Next: "check that a server or program has opened the stream for writing with this archive"}
	}
	behind := time.Duration(0)
	if f.watermark.Less(f.info.Last) {
		behind = f.info.Last.Time().Sub(f.watermark.Time())
	}
	return Diagnosis{Check: check, State: OK, Detail: fmt.Sprintf("up to %s, %s behind the last record", idAndTime(f.watermark), behind)}
}

// diagnoseGroup evaluates one consumer group. Later findings override the state set by earlier
// ones.
func diagnoseGroup(f streamFacts, l runtime.Lag) Diagnosis {
	check := "group " + f.name + "/" + l.Group
	d := Diagnosis{Check: check, State: OK, Detail: fmt.Sprintf("%s behind (%d pending)", quantity(l.Records, "record"), l.Pending)}
	if l.Behind > 0 {
		d.Detail += fmt.Sprintf(", the oldest is %s old", (l.Behind + l.Delay).Round(time.Second))
	}
	if l.Delay > 0 {
		d.Detail += ", " + DelayText(l)
	}
	if l.Exact && l.NotDueMore {
		d.Detail += ", " + l.NotDueWhy
		if l.Lagging && !f.hasArchive {
			d.State = Unknown
			d.Next = CountInArchive
		}
	}
	if !l.Exact {
		d.State = Unknown
		d.Detail = "at least " + d.Detail + ", count incomplete: " + l.Why
	}
	if l.Lagging && !f.hasArchive && (l.Delay == 0 || !l.Exact) { // a delayed group may lag permanently
		d.State = Warning
		d.Next = CountInArchive
	}
	d = addStuckRecord(d, f.name, l, f.pending[l.Group])
	if l.Unattended {
		d.State = Warning
		d.Next = UnattendedText(f.name, l.Group)
	}
	if !l.MissedTo.IsZero() {
		missed := MissedText(f.name, l)
		return failed(check, d.Detail+", "+missed, d.Next)
	}
	return d
}

// CountInArchive is the advice for a count that is incomplete because no archive was available.
const CountInArchive = "specify the archive with --server, --data, --archive or --nodes"

// DelayText describes how many records are waiting for a group's delivery delay.
func DelayText(l runtime.Lag) string {
	text := fmt.Sprintf("%d records are waiting for the %s delivery delay", l.NotDue, l.Delay)
	if l.NotDueMore {
		return "at least " + text
	}
	return text
}

// MissedText describes the records that a group has skipped, and the command that redelivers them.
func MissedText(stream string, l runtime.Lag) string {
	from := "oldest"
	if !l.MissedAfter.IsZero() {
		from = l.MissedAfter.String()
	}
	return fmt.Sprintf("the group missed the records after %[1]s up to %[2]s while only other Redis clients were using it; "+
		`run "evtlog group seek %[3]s %[4]s --to %[1]s --yes" to deliver them from the archive to an evtlog consumer (any seek clears this message)`, from, l.MissedTo, stream, l.Group)
}

// UnattendedText returns the warning for a lagging group whose catch-up stream no consumer reads.
// See [runtime.Lag.Unattended].
func UnattendedText(stream, group string) string {
	return (&redislog.UnattendedError{Stream: evtlog.StreamName(stream), Group: group}).Error()
}

// node is the result of a status request to one archive node.
type node struct {
	address string
	status  archive.NodeStatus
	err     error
}

// diagnoseNodes evaluates each archive node, and whether the cluster has a leader.
func diagnoseNodes(nodes []node) (list []Diagnosis) {
	leader := ""
	for _, n := range nodes {
		check := "node " + n.address
		switch {
		case n.err != nil:
			list = append(list, Diagnosis{Check: check, State: Failed, Detail: n.err.Error(), Err: errors.Join(n.err, evtlog.ErrUnavailable)})
			continue
		case FailingChecks(n.status) != "":
			list = append(list, failed(check, FailingChecks(n.status), `run "evtlog archive status"`))
		default:
			list = append(list, Diagnosis{Check: check, State: OK, Detail: n.status.Node + " is " + n.status.State})
		}
		if n.status.State == replicaapi.Leader {
			leader = n.status.Node
		} else if leader == "" && n.status.LeaderID != "" {
			leader = n.status.LeaderID
		}
	}
	if leader == "" {
		return append(list, Diagnosis{Check: "leader", State: Failed, Detail: "no reachable node reports a leader, and archiving requires one", Next: "start the archive nodes that are down", Err: replicaapi.ErrNoLeader})
	}
	return append(list, Diagnosis{Check: "leader", State: OK, Detail: leader + " is the leader"})
}

// diagnoseFile turns the result of opening a local archive file into a diagnosis.
func diagnoseFile(path string, err error) Diagnosis {
	switch {
	case err == nil:
		return Diagnosis{Check: "archive", State: OK, Detail: path + " is readable"}
	case errors.Is(err, archive.ErrLocked):
		return Diagnosis{Check: "archive", State: Unknown, Detail: path + " is locked by another process", Next: "if that process is an evtlog server, use --server or --data"}
	}
	return failedWith("archive", err)
}

func failed(check, detail, next string) Diagnosis {
	return Diagnosis{Check: check, State: Failed, Detail: detail, Next: next, Err: fmt.Errorf("%s: %s", check, detail)}
}

func failedWith(check string, err error) Diagnosis {
	return Diagnosis{Check: check, State: Failed, Detail: err.Error(), Err: err}
}

// FailingChecks describes the failing health checks of an archive node, or returns "" if all pass.
func FailingChecks(status archive.NodeStatus) string {
	var failing []string
	for _, c := range status.Checks {
		if !c.OK {
			failing = append(failing, c.Name+": "+c.Detail)
		}
	}
	return strings.Join(failing, "  ")
}

// quantity formats a number with a noun, which takes the plural unless the number is 1.
func quantity[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// idAndTime formats an ID with its time in UTC. The zone is explicit because the server and the
// operator may be in different zones.
func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + id.Time().Format(timearg.Layout) + "Z)"
}
