package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// The topics of the entries.
const (
	appended     = "append"    // a writer's call and its reply
	requested    = "request"   // an atomic append is about to be sent
	accepted     = "accept"    // an idempotent append has returned its id, or that of an earlier one
	failed       = "fail"      // the handler of the ordered group has failed
	handled      = "handle"    // a handler has finished a record
	followed     = "follow"    // a follower was given a record
	windowed     = "window"    // a reader was given the records of a window
	marked       = "watermark" // how far the archive reaches, and what Redis says about it
	lost         = "lost"      // an event: records are gone
	startedAtEnd = "at end"    // an event: a group was created after the record To
	rewound      = "rewound"   // an event: the groups get the records above After again
	noted        = "note"      // any other event, or an error that a reader was given
	condition    = "health"    // a process says how it is
	faulted      = "fault"     // the storm has broken something, and repaired it
	started      = "started"   // a process has started its runtime
	letters      = "letters"   // what the dead stream holds, at the end
	died         = "died"      // a process has ended by itself
	stuck        = "stuck"     // nothing happens any more
	stalled      = "stall"     // the machine did not run the storm itself in time
	quiet        = "quiet"     // a process appends no more, and knows all replies
	living       = "living"    // what Redis holds, at the end
	archived     = "archived"  // what the archive holds, at the end; the range is only in the bucket
	uploaded     = "uploaded"  // what the bucket holds, at the end
)

// The streams beside the main one.
const (
	plainStream = "plain"    // has retention, and no archive
	deadStream  = "log.dead" // the dead letters of the main stream
	keyedStream = "keyed"    // has keys, atomic appends and the ordered group
	briefStream = "brief"    // expires, and is idle most of the time
)

// archivedStreams have an archive and a bucket. The main stream is the last one.
var archivedStreams = []string{briefStream, keyedStream, ""}

// The groups with a role of their own. Group "a" has none.
const (
	deadGroup    = "b" // dead-letters some records
	newGroup     = "n" // starts with FromNew
	orderedGroup = "o" // consumes keyedStream
)

var groups = []string{"a", deadGroup, newGroup}

// Replies to an append.
const (
	ok        = "ok"
	rejected  = "refused"
	uncertain = "uncertain"
)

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
	// Body is the text that only one record has.
	Body  string `json:"body,omitempty"`
	ID    id     `json:"id,omitzero"`
	Reply string `json:"answer,omitempty"`
	Group string `json:"group,omitempty"`
	// After and To are a range of ids, After < id <= To.
	After id `json:"after,omitzero"`
	To    id `json:"to,omitzero"`
	// Key is the key of a read or of an atomic append. The append has Count records, the idempotency
	// key Once, and if Guarded the condition that After is the last id.
	Key      string `json:"key,omitempty"`
	Count    int    `json:"count,omitempty"`
	Once     string `json:"once,omitempty"`
	Guarded  bool   `json:"guarded,omitempty"`
	Conflict bool   `json:"conflict,omitempty"`
	// Uncertain is true if the range was reported as one that may be lost.
	Uncertain bool `json:"uncertain,omitempty"`
	// Records are the content of a window or of the archive.
	Records []record `json:"records,omitempty"`
	// Since is set if Redis has lost records: the moment to which its data went back.
	Since int64  `json:"since,omitempty"`
	Text  string `json:"text,omitempty"`
}

// record is a record as the judge sees it.
type record struct {
	ID   id     `json:"id"`
	Body string `json:"body"`
	Key  string `json:"key,omitempty"`
}

func now() int64 { return time.Now().UnixMicro() }

// String is the entry as a line for people.
func (e entry) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %-10s %-9s", time.UnixMicro(e.Ended).Format("15:04:05.000"), e.By, e.What)
	for _, part := range []string{e.Stream, e.Group, e.Key, e.Once, e.Body, entryID(e.ID), e.Reply, span(e.After, e.To), e.Text} {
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
	// lastOK is when an append was acknowledged last, and longest the longest time
	// between two of them.
	lastOK, longest int64
	acknowledged    int
}

func newHistory(path string) (*history, io.Closer, error) {
	f, err := os.Create(path)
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
	if e.Stream == keyedStream || e.Stream == briefStream {
		return // their progress must not hide that the main stream is stuck
	}
	h.newest[topic{owner(e.By), e.What, e.Reply}] = e
	if e.What == appended && e.Reply == ok {
		if h.lastOK != 0 {
			h.longest = max(h.longest, e.Ended-h.lastOK)
		}
		h.lastOK = max(h.lastOK, e.Ended)
		h.acknowledged++
	}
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

// pace returns how many appends were acknowledged, and the longest time without one, in ms.
func (h *history) pace() (int, int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.acknowledged, h.longest / 1000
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

// owner is the process of an incarnation.
func owner(by string) string {
	name, _, _ := strings.Cut(by, ".")
	return name
}
