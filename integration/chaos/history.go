package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// These constants are the values of entry.What.
const (
	assigned      = "job"       // the chaos test has given a worker its job
	appended      = "append"    // a writer's call and its reply
	requested     = "request"   // an atomic append is about to be sent
	accepted      = "accept"    // an idempotent append has returned its id, or that of an earlier one
	inspected     = "state"     // the state of an entity was read
	fromSnapshot  = "snapshot"  // an entity continued from a snapshot that another process had stored
	failed        = "fail"      // the handler of the ordered group has failed
	handled       = "handle"    // a handler has finished a record
	followed      = "follow"    // a follower was given a record
	windowed      = "window"    // a reader was given the records of a window
	marked        = "watermark" // the archive has the records in (After, ID]; To is what Redis says about ID
	lost          = "lost"      // an event: records are gone
	startedAtEnd  = "at end"    // an event: a group was created after the record To
	recovered     = "recovered" // an event: this process has recovered the stream up to the watermark To, and undone Count records
	writeHeld     = "held"      // a slow archive write of the records in (After, To] has begun
	writeReleased = "released"  // a slow archive write has reached the archive
	positioned    = "position"  // the archive says that a group has finished all records up to ID, except for Unfinished
	paused        = "paused"    // Pause has returned without an error
	resuming      = "resuming"  // the pause is about to end
	archivedBatch = "fold"      // an event: this process has archived records
	trims         = "trim"      // an event: this process has removed Count records up to To from Redis
	erasing       = "erasing"   // a key is about to be erased
	erased        = "erased"    // Erase has returned without an error
	backedUp      = "backup"    // what a backup holds of one stream
	stopped       = "stop"      // Stop has returned
	exited        = "exit"      // a process has ended, for any reason
	reread        = "reread"    // a reader has made its last reads
	noted         = "note"      // any other event, or an error that a reader was given
	condition     = "health"    // a process says how it is
	faulted       = "fault"     // the chaos test has broken something, and repaired it
	started       = "started"   // a process has started its runtime
	letters       = "letters"   // what the dead stream holds, at the end
	died          = "died"      // a process has ended by itself
	stuck         = "stuck"     // nothing happens any more
	stalled       = "stall"     // the machine did not run a process in time
	quiet         = "quiet"     // a process has stopped appending and resolved all outcomes
	inRedisAtEnd  = "living"    // what Redis holds, at the end
	archived      = "archived"  // what the archive holds, at the end; the range is only in the bucket
	uploaded      = "uploaded"  // what the bucket holds, at the end
)

// The streams beside the main one.
const (
	plainStream   = "plain"   // has retention, and no archive
	keyedStream   = "keyed"   // has keys, atomic appends and the ordered group
	briefStream   = "brief"   // expires, and is idle most of the time
	privateStream = "private" // has keys that are erased; only processes with the archive open it
	ledgerStream  = "ledger"  // has entities, and the delayed group
)

// deadOf returns the stream that has the dead letters of another one.
func deadOf(stream string) string { return cmp.Or(stream, "log") + ".dead" }

// archivedStreams have an archive and a bucket. The main stream is the last one.
var archivedStreams = []string{ledgerStream, privateStream, briefStream, keyedStream, ""}

// allStreams are the streams that workers append to.
var allStreams = append([]string{plainStream}, archivedStreams...)

// These constants are the values of entry.Way, which selects how a window is read. The last two
// return only the first page.
const (
	byRead     = "Read"
	byReverse  = "reverse"
	byGet      = "GET"
	byFollow   = "Follow"
	byLongPoll = "long-poll"
)

var ways = []string{byRead, byReverse, byGet, byFollow, byLongPoll}

// browser is the follower over HTTP. It runs in the chaos test, so it outlives its server.
const browser = "browser"

// The groups with a role of their own. Group "a" has none.
const (
	deadGroup    = "b" // dead-letters some records
	newGroup     = "n" // starts with FromNew
	orderedGroup = "o" // consumes keyedStream
	pausedGroup  = "p" // consumes keyedStream, and is paused from the start until the last repair
	delayedGroup = "d" // consumes ledgerStream with a delay
)

// groups are those of the main stream.
var groups = []string{"a", deadGroup, newGroup}

// groupsOf are the groups of each stream.
var groupsOf = map[string][]string{"": groups, keyedStream: {orderedGroup, pausedGroup}, briefStream: {"a"}, plainStream: {"a"}, ledgerStream: {delayedGroup}}

// Replies to an append.
const (
	ok        = "ok"
	rejected  = "refused"
	uncertain = "uncertain"
	declined  = "declined" // by the decision of an entity
)

// unhealthy is the reply of a process whose health is not ok.
const unhealthy = "unwell"

// entry is one line of the history: a call and its reply, or something that a
// process has received. Fields that do not apply are zero.
type entry struct {
	// Began and Ended are Unix microseconds. All processes are on one machine.
	Began int64 `json:"began,omitempty"`
	Ended int64 `json:"ended"`
	// By is the process and how often it was started, such as "writer.3".
	By   string `json:"by"`
	What string `json:"what"`
	// Stream is "" for the main stream.
	Stream string `json:"stream,omitempty"`
	// Body is a unique text that identifies a record.
	Body  string `json:"body,omitempty"`
	ID    id     `json:"id,omitzero"`
	Reply string `json:"answer,omitempty"`
	Group string `json:"group,omitempty"`
	// After and To are a range of IDs, After < id <= To.
	After id `json:"after,omitzero"`
	To    id `json:"to,omitzero"`
	// Key is the record key of a read or an atomic append. The append has Count records and an
	// optional IdempotencyKey. If Conditional is set, After is its IfLast.
	Key            string `json:"key,omitempty"`
	Count          int    `json:"count,omitempty"`
	IdempotencyKey string `json:"once,omitempty"`
	Conditional    bool   `json:"guarded,omitempty"`
	Conflict       bool   `json:"conflict,omitempty"`
	// Payload replaces Body in the records of an idempotent append, so that all retries send the
	// same records. Duplicate and Mismatch describe the result of such an append.
	Payload   string `json:"payload,omitempty"`
	Duplicate bool   `json:"repeated,omitempty"`
	Mismatch  bool   `json:"mismatch,omitempty"`
	// Original is the body of the posting that a duplicate command has returned. Erased is true if a
	// command was refused because the posting of its request ID was erased.
	Original string `json:"original,omitempty"`
	Erased   bool   `json:"erased,omitempty"`
	// InjectedFailure is how a command to an entity is made to fail; Count is the command's amount.
	// Seen is the state that a read or a declined command observed. Gap is true if the call failed
	// because records of its key are missing.
	InjectedFailure string  `json:"mishap,omitempty"`
	Seen            account `json:"seen,omitzero"`
	Gap             bool    `json:"gap,omitempty"`
	// Resolved is true if the reply is that of Resolve.
	Resolved bool `json:"resolved,omitempty"`
	// Unfinished lists the records below a position that the group has not finished.
	Unfinished []id `json:"unfinished,omitempty"`
	// Uncertain is true if the range was reported as one that may be lost.
	Uncertain bool `json:"uncertain,omitempty"`
	// Diverged is true if a recovery has rolled Redis back.
	Diverged bool `json:"diverged,omitempty"`
	// Records are the content of a window or of the archive.
	Records []record `json:"records,omitempty"`
	// Way is how a window was read. Final is true for a read after the last repair.
	Way   string `json:"way,omitempty"`
	Final bool   `json:"final,omitempty"`
	// Altered is copied from the record that a handler or follower received.
	Altered string `json:"altered,omitempty"`
	Job     *job   `json:"job,omitempty"`
	// Target is what a fault affects: a worker's name, theArchive, or "" for Redis.
	Target string `json:"hits,omitempty"`
	// Since is set if Redis has lost records: the moment to which its data went back.
	Since int64 `json:"since,omitempty"`
	// SafeUntil limits a loss of the in-process Redis, which cannot undo a call that had ended by this moment.
	// It is the exit of the previous process after a kill, and the exit of the stopped process after a clean stop.
	SafeUntil int64  `json:"safe_until,omitempty"`
	Text      string `json:"text,omitempty"`
}

// record is a record as the checker sees it.
type record struct {
	ID   id     `json:"id"`
	Body string `json:"body"`
	Key  string `json:"key,omitempty"`
	// Posting is the event of a record of ledgerStream.
	Posting posting `json:"posting,omitzero"`
	// Altered has the fields as text, if they are not those that were appended with this body.
	Altered string `json:"altered,omitempty"`
}

// second is a second in the unit of the history.
const second = int64(time.Second / time.Microsecond)

func now() int64 { return time.Now().UnixMicro() }

// start returns when a call began, or the time of an entry without a duration.
func (e entry) start() int64 { return cmp.Or(e.Began, e.Ended) }

// String is the entry as a line for people.
func (e entry) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %-10s %-9s", time.UnixMicro(e.Ended).Format("15:04:05.000"), e.By, e.What)
	for _, part := range []string{e.Stream, e.Way, e.Group, e.Key, cmp.Or(e.Payload, e.IdempotencyKey), e.Body, e.InjectedFailure, entryID(e.ID), e.Reply, span(e.After, e.To), e.Text} {
		if part != "" {
			b.WriteString(" " + part)
		}
	}
	if e.Began != 0 {
		fmt.Fprintf(&b, " (took %s)", time.Duration(e.Ended-e.Began)*time.Microsecond)
	}
	return b.String()
}

func entryID(i id) string {
	if i.IsZero() {
		return ""
	}
	return i.Entry()
}

func span(after, to id) string {
	if to.IsZero() {
		return ""
	}
	return fmt.Sprintf("(%s, %s]", entryID(after), entryID(to))
}

// history collects what all processes say. It is safe for concurrent use.
type history struct {
	mu      sync.Mutex
	file    *json.Encoder
	entries []entry
	newest  map[topic]entry
}

const historyFile = "history.jsonl"

func newHistory(dir string) (*history, io.Closer, error) {
	f, err := os.Create(filepath.Join(dir, historyFile))
	if err != nil {
		return nil, nil, err
	}
	return &history{file: json.NewEncoder(f), newest: map[topic]entry{}}, f, nil
}

// topic selects the entries of a process about one topic, from all its incarnations.
type topic struct{ owner, what, reply string }

func (h *history) add(e entry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	_ = h.file.Encode(e)
	h.entries = append(h.entries, e)
	if e.Stream != "" && e.Stream != plainStream {
		return // their progress must not hide that the main stream is stuck
	}
	h.newest[topic{owner(e.By), e.What, e.Reply}] = e
}

// collect adds the lines of one process until they end. A process that is killed
// may leave half a line.
func (h *history) collect(lines io.Reader) {
	for in := json.NewDecoder(lines); ; {
		var e entry
		if in.Decode(&e) != nil {
			_, _ = io.Copy(io.Discard, lines)
			return
		}
		h.add(e)
	}
}

// readHistory reads the history that a run has left in its directory.
func readHistory(dir string) ([]entry, error) {
	file, err := os.Open(filepath.Join(dir, historyFile))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var all []entry
	for in := json.NewDecoder(file); in.More(); {
		var e entry
		if err := in.Decode(&e); err != nil {
			return nil, fmt.Errorf("read entry %d of %s: %w", len(all)+1, file.Name(), err)
		}
		all = append(all, e)
	}
	return all, nil
}

// all returns the entries so far.
func (h *history) all() []entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clip(h.entries)
}

// last returns the newest entry of a process about a topic, or the zero entry.
func (h *history) last(owner, what, reply string) entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.newest[topic{owner, what, reply}]
}

// find returns the newest entry that fits, or the zero entry.
func (h *history) find(fits func(entry) bool) entry {
	for _, e := range slices.Backward(h.all()) {
		if fits(e) {
			return e
		}
	}
	return entry{}
}

// owner returns the process name of an incarnation, such as "writer" for "writer.3".
func owner(by string) string {
	name, _, _ := strings.Cut(by, ".")
	return name
}
