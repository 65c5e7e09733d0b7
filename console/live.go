package console

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// feedTime is how long one response lasts. The page then has to pass the login again, so
	// revoked access ends.
	feedTime = time.Minute
	// coarse is the number of ticks between two sums in the list of all streams.
	coarse = 20
)

// live serves the updates of a page, as server-sent events:
//
//	GET live                   server, nodes and a frame of each stream, every second
//	GET live?stream=cm/feed    server, and the frames of one stream, four a second
//
// The id of an event is the time of its frame. A browser that comes back sends it as
// Last-Event-ID and gets what it missed.
func (c *console) live(w http.ResponseWriter, r *http.Request) {
	name := evtlog.StreamName(r.URL.Query().Get("stream"))
	s := c.collector.find(name)
	rest := tick
	if name == "" {
		rest = time.Second
	} else if s == nil {
		reject(w, http.StatusNotFound, notOpen(name))
		return
	}
	defer c.collector.watch(s)()
	after, _ := strconv.ParseInt(r.Header.Get("Last-Event-ID"), 10, 64)
	out, end := httpio.StartEvents(w), time.Now().Add(feedTime)
	view := view{collector: c.collector, stream: s, after: after}
	for out.Send(view.next()) {
		if out.Buffered || time.Now().After(end) || s != nil && c.source.Stream(name) != s.log {
			out.ReconnectIn(rest)
			out.Send([]byte("event: end\ndata:\n\n")) // the page shows no lost connection
			return
		}
		wait := rest
		if name != "" && view.newest.IsZero() {
			wait = tick / 5 // the first records are being read
		}
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
			return
		case <-c.collector.ended:
			return
		}
	}
}

// view tracks the updates that one open page has been sent.
type view struct {
	*collector
	stream *stream         // nil is the list of all
	after  int64           // the time of the last frame
	newest evtid.ID        // the newest record of the live list
	kept   staleness.Token // that of the live list when its ids were last sent
	sent   map[string]string
}

// next returns the events that bring the page up to date, none if nothing is new.
func (v *view) next() []byte {
	var out bytes.Buffer
	server, nodes, frames := v.latest()
	v.changed(&out, "server", server)
	v.changed(&out, "nodes", nodes)
	switch {
	case v.stream == nil:
		write(&out, "streams", v.after, frames)
	case len(frames) > 0:
		write(&out, "frame", v.after, frames[0])
	}
	return out.Bytes()
}

// latest returns the collector's results since the last call. The JSON is made without
// the collector's lock, because components wait for the lock when they emit notices.
func (v *view) latest() (server, []node, []frame) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.stream == nil {
		return v.server, v.nodes, v.all()
	}
	s := v.stream
	f := s.frame(v.after, 1)
	if f.Now <= v.after {
		return v.server, v.nodes, nil
	}
	if s.list.stamp.Fresh() {
		v.addList(&f)
	}
	v.after = f.Now
	return v.server, v.nodes, []frame{f}
}

// addList adds the changes of the live list to a frame.
func (v *view) addList(f *frame) {
	s := v.stream
	f.Newest = recordsOf(s.list.rows, v.newest)
	v.newest = evtid.ID{} // an empty list is read again, and the page needs all of it
	if len(s.list.rows) > 0 {
		v.newest = s.list.rows[0].ID
	}
	if v.kept == s.list.stamp {
		return
	}
	v.kept = s.list.stamp
	f.Kept = make([]evtid.ID, len(s.list.rows))
	for i, r := range s.list.rows {
		f.Kept[i] = r.ID
	}
}

// all returns a short frame of each stream. The streams are not checked all at one
// time, so the sums overlap with those that were sent; the page puts each in its place.
func (v *view) all() []frame {
	frames := make([]frame, 0, len(v.streams))
	for _, s := range v.streams {
		f := s.frame(v.after-3*v.rest().Milliseconds(), coarse)
		f.Marks = nil
		f.Groups = worst(f.Groups)
		frames = append(frames, f)
	}
	v.after = time.Now().UnixMilli()
	return frames
}

// changed writes an event only if it differs from the last one of its name.
func (v *view) changed(out *bytes.Buffer, name string, value any) {
	data, err := json.Marshal(value)
	if err != nil || v.sent[name] == string(data) {
		return
	}
	if v.sent == nil {
		v.sent = map[string]string{}
	}
	v.sent[name] = string(data)
	fmt.Fprintf(out, "event: %s\ndata: %s\n\n", name, data)
}

func write(out *bytes.Buffer, name string, id int64, value any) {
	data, err := json.Marshal(value)
	if err != nil {
		return // the types of this package can all be written
	}
	fmt.Fprintf(out, "event: %s\nid: %d\ndata: %s\n\n", name, id, data)
}

// actorTree has the first listLen of the Found parents, those in trouble first. States counts all actors.
type actorTree struct {
	Parents []*actor       `json:"parents"`
	Found   int            `json:"found"`
	States  map[string]int `json:"states"`
}

// actor is a component, or a parent with the worst state and all restarts of its children.
type actor struct {
	Name     string  `json:"name"`
	State    string  `json:"state"`
	Since    int64   `json:"since"`
	Restarts int     `json:"restarts"`
	Queue    int     `json:"queue"`
	Error    string  `json:"error,omitempty"`
	Children []actor `json:"children,omitempty"`
}

func (a *actor) severity() int {
	return slices.Index([]string{"ready", "starting", "degraded", "stopped", "failed"}, a.State)
}

// components serves GET components[?find=feed].
func (c *console) components(w http.ResponseWriter, r *http.Request) {
	replyJSON(w, treeOf(c.source.Health().Components, r.URL.Query().Get("find"), c.source.isOpen))
}

func treeOf(components []runtime.Component, find string, isOpen func(evtlog.StreamName) bool) actorTree {
	tree, parents := actorTree{Parents: []*actor{}, States: map[string]int{}}, map[string]*actor{}
	slices.SortFunc(components, func(a, b runtime.Component) int { return cmp.Compare(a.Path, b.Path) })
	for _, n := range components {
		tree.States[n.State.String()]++
		if !strings.Contains(n.Path, find) {
			continue
		}
		parent, name := splitPath(n.Path, isOpen)
		child := actor{Name: name, State: n.State.String(), Since: n.Since.UnixMilli(), Restarts: n.Restarts, Queue: n.Depth}
		if n.Err != nil {
			child.Error = n.Err.Error()
		}
		p := parents[parent]
		if p == nil {
			p = &actor{Name: parent}
			parents[parent] = p
			tree.Parents = append(tree.Parents, p)
		}
		if child.severity() > p.severity() {
			p.State = child.State
		}
		p.Children = append(p.Children, child)
		p.Restarts += child.Restarts
	}
	slices.SortStableFunc(tree.Parents, func(a, b *actor) int { return cmp.Or(b.severity()-a.severity(), b.Restarts-a.Restarts) })
	tree.Found = len(parents)
	tree.Parents = tree.Parents[:min(len(parents), listLen)]
	return tree
}

// splitPath cuts "stream/cm/feed/group/mail/mail-1" after the stream, and other paths at the first slash.
func splitPath(path string, isOpen func(evtlog.StreamName) bool) (parent, name string) {
	for i := strings.LastIndexByte(path, '/'); i > 0; i = strings.LastIndexByte(path[:i], '/') {
		if stream, ok := strings.CutPrefix(path[:i], "stream/"); ok && isOpen(evtlog.StreamName(stream)) {
			return path[:i], path[i+1:]
		}
	}
	parent, name, _ = strings.Cut(path, "/")
	return parent, name
}
