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
	// Warning means that it works now, and can cost records or time later.
	Warning State = "warning"
	// Failed means that it does not work, or loses records.
	Failed State = "failed"
	// Unknown means that it could not be checked, because another check failed or the user lacks
	// a right.
	Unknown State = "unknown"
)

// Diagnosis is one line of the doctor's report.
type Diagnosis struct {
	Check  string `json:"check"`
	State  State  `json:"state"`
	Detail string `json:"detail"`
	// Next says what to do, "" if nothing is wrong.
	Next string `json:"next,omitempty"`
	// Err decides the exit code of a check that failed. It is nil in the reply of a server.
	Err error `json:"-"`
}

// The clocks of this machine and of Redis should agree: ids have the time of the writer,
// and windows that of the reader.
const (
	clockWarns = time.Second
	clockFails = time.Minute
)

// judgeOpen turns the result of opening the connection into diagnoses.
func judgeOpen(addr string, err error) []Diagnosis {
	var (
		version *redislog.VersionError
		fence   *redislog.FormatError
	)
	fine := Diagnosis{Check: "redis", State: OK, Detail: "replies at " + addr}
	switch {
	case err == nil:
		return []Diagnosis{fine, {Check: "wire format", State: OK, Detail: "Redis has the wire format of this version"}}
	case errors.As(err, &version):
		fine.Detail = "replies at " + version.Addr
		return []Diagnosis{fine, failedWith("version", err)}
	case errors.As(err, &fence):
		fine.Detail = "replies at " + fence.Addr
		return []Diagnosis{fine, failedWith("wire format", err)}
	}
	return []Diagnosis{failedWith("redis", err)}
}

// judgeServer judges the settings of Redis.
func judgeServer(i redislog.ServerInfo) []Diagnosis {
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
	list := []Diagnosis{version, role, judgePersistence(i), judgeEviction(i)}
	for _, w := range i.Warnings {
		if !strings.Contains(w, "maxmemory-policy") && !strings.Contains(w, "nothing is persisted") && version.State == OK && role.State == OK {
			list = append(list, Diagnosis{Check: "settings", State: Warning, Detail: w})
		}
	}
	return list
}

func judgePersistence(i redislog.ServerInfo) Diagnosis {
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

func judgeEviction(i redislog.ServerInfo) Diagnosis {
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

// judgeClock compares the clocks. ahead is how far that of Redis is ahead of this one.
func judgeClock(ahead time.Duration) Diagnosis {
	d := Diagnosis{Check: "clock", State: OK, Detail: fmt.Sprintf("the clocks are %s apart", ahead.Abs().Round(time.Millisecond))}
	if ahead.Abs() >= clockWarns {
		d.State = Warning
		d.Detail = fmt.Sprintf("the clock of Redis is %s ahead of this one", ahead.Round(time.Millisecond))
		d.Next = "set both by NTP"
	}
	if ahead.Abs() >= clockFails {
		return failed(d.Check, d.Detail, d.Next)
	}
	return d
}

// streamFacts has the data on which the diagnosis of one stream is based.
type streamFacts struct {
	name string
	info runtime.StreamInfo
	dead bool // a stream of dead letters
	now  time.Time
	lags []runtime.Lag
	// pending has the facts about each group, by its name.
	pending map[string]pendingFacts
	// archived is true if the command has an archive, and watermark is its watermark.
	archived  bool
	watermark evtid.ID
	published evtid.ID
	// lastRemoved is true if the record with the id info.Last has left Redis.
	lastRemoved bool
}

// judgeStream judges one stream and its groups.
func judgeStream(f streamFacts) []Diagnosis {
	d := Diagnosis{Check: "stream " + f.name, State: OK, Detail: fmt.Sprintf("%d records in Redis, last %s", f.info.Length, idAndTime(f.info.Last))}
	switch ahead := f.info.Last.Time().Sub(f.now); {
	case !f.info.Last.IsZero() && ahead > clockFails:
		d = failed(d.Check, fmt.Sprintf("the last id %s is %s ahead of this clock: records appended now are found in windows of that later time", f.info.Last, ahead.Round(time.Second)), "set the clock right")
	case f.dead && f.info.Length > 0:
		d.State = Warning
		d.Next = "evtlog dead ls " + strings.TrimSuffix(f.name, ".dead")
		d.Detail = fmt.Sprintf("%d records about dead letters", f.info.Length)
	}
	list := []Diagnosis{d}
	if f.archived {
		list = append(list, judgeArchived(f))
	}
	if f.removedUnarchived() {
		detail := fmt.Sprintf("records were removed before they were archived: the archive ends at %s, and Redis does not have the last record, %s", idAndTime(f.archivedThrough()), f.info.Last)
		list = append(list, failed("records "+f.name, detail, useRetention))
	}
	for _, l := range f.lags {
		list = append(list, judgeGroup(f, l))
	}
	return list
}

// useRetention is the advice if another program removes records.
const useRetention = "use a retention in place of MAXLEN, XTRIM, XDEL, XDELEX and XACKDEL"

func (f streamFacts) archivedThrough() evtid.ID { return evtid.Later(f.watermark, f.published) }

// removedUnarchived reports whether the last id of an archived stream is neither archived nor in Redis.
func (f streamFacts) removedUnarchived() bool {
	w := f.archivedThrough()
	return !w.IsZero() && w.Less(f.info.Last) && f.lastRemoved
}

// judgeArchived compares the archive's watermark with the published one.
func judgeArchived(f streamFacts) Diagnosis {
	check := "archived " + f.name
	switch {
	case f.watermark.Less(f.published):
		return failed(check, fmt.Sprintf("the archive ends at %q, and the watermark published in Redis is %s: it is another archive, or an older copy", f.watermark, f.published), "name the right archive, or run evtlog restore")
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

func judgeGroup(f streamFacts, l runtime.Lag) Diagnosis {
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
		if l.Late && !f.archived {
			d.State = Unknown
			d.Next = CountInArchive
		}
	}
	if !l.Exact {
		d.State = Unknown
		d.Detail = "at least " + d.Detail + "; " + l.Why
	}
	if l.Late && !f.archived && (l.Delay == 0 || !l.Exact) { // a delayed group may be late for good
		d.State = Warning
		d.Next = CountInArchive
	}
	d = nameStuckRecord(d, f.name, l, f.pending[l.Group])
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

// CountInArchive is the next step if a count lacks archived records.
const CountInArchive = "name the archive with --server, --data, --archive or --nodes"

// DelayText counts the records that wait for the delay of a group.
func DelayText(l runtime.Lag) string {
	text := fmt.Sprintf("%d records wait for the delay of %s", l.NotDue, l.Delay)
	if l.NotDueMore {
		return "at least " + text
	}
	return text
}

// MissedText says which records a group has skipped, and how it gets them.
func MissedText(stream string, l runtime.Lag) string {
	from := "oldest"
	if !l.MissedAfter.IsZero() {
		from = l.MissedAfter.String()
	}
	return fmt.Sprintf("the group has missed records after %[1]s up to %[2]s, because only other programs used it; "+
		"evtlog group seek %[3]s %[4]s --to %[1]s lets an evtlog consumer read them from the archive, and any seek clears this note", from, l.MissedTo, stream, l.Group)
}

// UnattendedText explains [runtime.Lag.Unattended].
func UnattendedText(stream, group string) string {
	return (&redislog.UnattendedError{Stream: evtlog.StreamName(stream), Group: group}).Error()
}

// node is the reply of one node of an archive.
type node struct {
	address string
	status  archive.NodeStatus
	err     error
}

// judgeNodes judges the replies of the nodes of an archive.
func judgeNodes(nodes []node) (list []Diagnosis) {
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

// judgeFile turns the result of opening a local archive file into a diagnosis.
func judgeFile(path string, err error) Diagnosis {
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

// FailingChecks names the checks that a node does not pass, or returns "".
func FailingChecks(status archive.NodeStatus) string {
	var failing []string
	for _, c := range status.Checks {
		if !c.OK {
			failing = append(failing, c.Name+": "+c.Detail)
		}
	}
	return strings.Join(failing, "  ")
}

// idAndTime names the time zone, because a server may have another one than its operator.
func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + id.Time().Format(timearg.Layout) + "Z)"
}
