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
	reachable := Diagnosis{Check: "redis", State: OK, Detail: "replies at " + addr}
	switch {
	case err == nil:
		return []Diagnosis{reachable, {Check: "wire format", State: OK, Detail: "Redis has the wire format of this version"}}
	case errors.As(err, &version):
		reachable.Detail = "replies at " + version.Addr
		return []Diagnosis{reachable, failedWith("version", err)}
	case errors.As(err, &format):
		reachable.Detail = "replies at " + format.Addr
		return []Diagnosis{reachable, failedWith("wire format", err)}
	}
	return []Diagnosis{failedWith("redis", err)}
}

// diagnoseServer evaluates the version, role, persistence and eviction policy of one Redis server.
func diagnoseServer(i redislog.ServerInfo) []Diagnosis {
	version := Diagnosis{Check: "version", State: OK, Detail: i.Version}
	if i.Version == "" {
		version = Diagnosis{Check: "version", State: Unknown, Detail: "Redis does not report it", Next: "let this user run INFO"}
	}
	role := Diagnosis{Check: "role", State: OK, Detail: fmt.Sprintf("%s, %s, %d replicas", i.Role, i.Mode, max(i.Replicas, 0))}
	switch {
	case i.Role == "" || i.Mode == "":
		role = Diagnosis{Check: "role", State: Unknown, Detail: "Redis does not report it"}
	case i.Role != "master":
		role = failed("role", "this Redis is a "+i.Role+" and rejects appends", "point the URL at the primary")
	case i.Mode != "standalone" && i.Mode != "cluster":
		role = failed("role", "Redis is in mode "+i.Mode+", which is not supported", "use a single primary")
	}
	list := []Diagnosis{version, role, diagnosePersistence(i), diagnoseEviction(i)}
	for _, watermark := range i.Warnings {
		alreadyReported := strings.Contains(watermark, "maxmemory-policy") || strings.Contains(watermark, "nothing is persisted")
		if !alreadyReported && version.State == OK && role.State == OK {
			list = append(list, Diagnosis{Check: "settings", State: Warning, Detail: watermark})
		}
	}
	return list
}

func diagnosePersistence(i redislog.ServerInfo) Diagnosis {
	const check = "persistence"
	switch {
	case i.AppendOnly == "":
		return Diagnosis{Check: check, State: Unknown, Detail: "Redis does not report it", Next: "see appendonly and save in its configuration"}
	case i.AppendOnly == "yes":
		return Diagnosis{Check: check, State: OK, Detail: "appendonly yes, appendfsync " + i.AppendFsync}
	case i.Save == "":
		return failed(check, "nothing is persisted: a restart of Redis loses the records that are not archived", "set appendonly yes")
	}
	return Diagnosis{Check: check, State: Warning, Detail: "snapshots only (save " + i.Save + "): a restart loses the records appended since the last one", Next: "set appendonly yes"}
}

func diagnoseEviction(i redislog.ServerInfo) Diagnosis {
	const check, next = "eviction", "set maxmemory-policy noeviction"
	switch p := i.MaxMemoryPolicy; {
	case p == "":
		return Diagnosis{Check: check, State: Unknown, Detail: "Redis does not report its policy", Next: next}
	case p == "noeviction":
		return Diagnosis{Check: check, State: OK, Detail: p}
	case i.MaxMemory == 0:
		return Diagnosis{Check: check, State: Warning, Detail: p + ", and no memory limit yet: with one, it evicts", Next: next}
	case strings.HasPrefix(p, "allkeys-"):
		return failed(check, p+" evicts whole streams with their groups", next)
	default:
		return Diagnosis{Check: check, State: Warning, Detail: p + " evicts leases, and two members may then hold one name", Next: next}
	}
}

// diagnoseClock evaluates clock skew. ahead is the Redis clock minus the local clock.
func diagnoseClock(ahead time.Duration) Diagnosis {
	d := Diagnosis{Check: "clock", State: OK, Detail: fmt.Sprintf("the clocks are %s apart", ahead.Abs().Round(time.Millisecond))}
	if ahead.Abs() >= clockSkewWarning {
		d.State = Warning
		d.Detail = fmt.Sprintf("the clock of Redis is %s ahead of this one", ahead.Round(time.Millisecond))
		d.Next = "set both by NTP"
	}
	if ahead.Abs() >= clockSkewFailure {
		return failed(d.Check, d.Detail, d.Next)
	}
	return d
}

// streamFacts holds the observations from which one stream is diagnosed.
type streamFacts struct {
	name               string
	info               runtime.StreamInfo
	isDeadLetterStream bool
	now                time.Time
	lags               []runtime.Lag
	// pending maps each group name to a summary of the group's pending records.
	pending map[string]pendingFacts
	// hasArchive reports whether an archive is available. watermark is the ID of the newest record
	// in that archive, and publishedWatermark is the copy of the watermark that Redis stores.
	hasArchive         bool
	watermark          evtid.ID
	publishedWatermark evtid.ID
	// lastRemoved is true if the record with the ID info.Last is no longer in Redis.
	lastRemoved bool
}

// diagnoseStream evaluates one stream and its groups.
func diagnoseStream(f streamFacts) []Diagnosis {
	d := Diagnosis{Check: "stream " + f.name, State: OK, Detail: fmt.Sprintf("%d records in Redis, last %s", f.info.Length, idAndTime(f.info.Last))}
	switch ahead := f.info.Last.Time().Sub(f.now); {
	case !f.info.Last.IsZero() && ahead > clockSkewFailure:
		d = failed(d.Check, fmt.Sprintf("the last id %s is %s ahead of this clock: records appended now are found in windows of that later time", f.info.Last, ahead.Round(time.Second)), "set the clock right")
	case f.isDeadLetterStream && f.info.Length > 0:
		d.State = Warning
		d.Next = "evtlog dead ls " + strings.TrimSuffix(f.name, ".dead")
		d.Detail = fmt.Sprintf("%d records about dead letters", f.info.Length)
	}
	list := []Diagnosis{d}
	if f.hasArchive {
		list = append(list, diagnoseArchived(f))
	}
	if f.removedUnarchived() {
		detail := fmt.Sprintf("records were removed before they were archived: the archive ends at %s, and Redis does not have the last record, %s", idAndTime(f.archivedThrough()), f.info.Last)
		list = append(list, failed("records "+f.name, detail, useRetention))
	}
	for _, l := range f.lags {
		list = append(list, diagnoseGroup(f, l))
	}
	return list
}

// useRetention is the advice for a stream from which another Redis client removes records.
const useRetention = "use a retention in place of MAXLEN, XTRIM, XDEL, XDELEX and XACKDEL"

func (f streamFacts) archivedThrough() evtid.ID {
	return evtid.Later(f.watermark, f.publishedWatermark)
}

// removedUnarchived reports whether the stream's last record was removed from Redis before it was
// archived.
func (f streamFacts) removedUnarchived() bool {
	watermark := f.archivedThrough()
	return !watermark.IsZero() && watermark.Less(f.info.Last) && f.lastRemoved
}

// diagnoseArchived compares the archive's watermark with the watermark and the last ID in Redis.
func diagnoseArchived(f streamFacts) Diagnosis {
	check := "archived " + f.name
	switch {
	case f.watermark.Less(f.publishedWatermark):
		return failed(check, fmt.Sprintf("the archive ends at %q, and the watermark published in Redis is %s: it is another archive, or an older copy", f.watermark, f.publishedWatermark), "name the right archive, or run evtlog restore")
	case f.info.Last.Less(f.watermark):
		return Diagnosis{Check: check, State: Warning, Detail: fmt.Sprintf("the stream ends at %q, below the watermark %s: it was deleted or set back", f.info.Last, f.watermark), Next: "see that the writer appends above the watermark"}
	case f.watermark.IsZero() && !f.info.Last.IsZero():
		return Diagnosis{Check: check, State: Warning, Detail: "nothing is archived", Next: "see that an archiver runs for this stream"}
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
	d := Diagnosis{Check: check, State: OK, Detail: fmt.Sprintf("%d records behind, %d of them pending", l.Records, l.Pending)}
	if l.Behind > 0 {
		d.Detail += fmt.Sprintf(", the oldest %s old", (l.Behind + l.Delay).Round(time.Second))
	}
	if l.Delay > 0 {
		d.Detail += "; " + DelayText(l)
	}
	if l.Exact && l.NotDueMore {
		d.Detail += "; " + l.NotDueWhy
		if l.Lagging && !f.hasArchive {
			d.State = Unknown
			d.Next = CountInArchive
		}
	}
	if !l.Exact {
		d.State = Unknown
		d.Detail = "at least " + d.Detail + "; " + l.Why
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
		return failed(check, d.Detail+"; "+missed, d.Next)
	}
	return d
}

// CountInArchive is the advice for a count that is incomplete because no archive was available.
const CountInArchive = "name the archive with --server, --data, --archive or --nodes"

// DelayText describes how many records are waiting for a group's delivery delay.
func DelayText(l runtime.Lag) string {
	text := fmt.Sprintf("%d records wait for the delay of %s", l.NotDue, l.Delay)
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
	return fmt.Sprintf("the group has missed records after %[1]s up to %[2]s, because only other programs used it; "+
		"evtlog group seek %[3]s %[4]s --to %[1]s lets an evtlog consumer read them from the archive, and any seek clears this note", from, l.MissedTo, stream, l.Group)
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
			list = append(list, failed(check, FailingChecks(n.status), "evtlog archive status"))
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
		return append(list, Diagnosis{Check: "leader", State: Failed, Detail: "no node that replied knows a leader: nothing can be archived", Next: "start the nodes that are missing", Err: replicaapi.ErrNoLeader})
	}
	return append(list, Diagnosis{Check: "leader", State: OK, Detail: leader + " leads"})
}

// diagnoseFile turns the result of opening a local archive file into a diagnosis.
func diagnoseFile(path string, err error) Diagnosis {
	switch {
	case err == nil:
		return Diagnosis{Check: "archive", State: OK, Detail: path + " can be read"}
	case errors.Is(err, archive.ErrLocked):
		return Diagnosis{Check: "archive", State: Unknown, Detail: path + " is in use by another process", Next: "if that is a server, give --server or --data"}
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

// idAndTime formats an ID with its time in UTC. The zone is explicit because the server and the
// operator may be in different zones.
func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + id.Time().Format(timearg.Layout) + "Z)"
}
