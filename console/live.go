package console

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/http/httpio"
)

const (
	// eventStreamTimeout is how long one event stream lasts. Reconnecting authenticates the browser
	// again, so that revoked access takes effect.
	eventStreamTimeout = time.Minute
	// overviewTicks is the resolution of the charts in the stream overview, in ticks.
	overviewTicks = 20
)

// serveLive streams updates to a page as server-sent events. In addition to the status of Redis and
// the archive, it sends frames, which hold the data for drawing a stream:
//
//	GET live                   a short frame for every stream, once a second
//	GET live?stream=cm/feed    the frames of one stream, four per second
//
// The ID of an event is the time of its frame. A reconnecting browser sends that ID as
// Last-Event-ID, and receives the samples that it missed.
func (c *console) serveLive(w http.ResponseWriter, r *http.Request) {
	name := evtlog.StreamName(r.URL.Query().Get("stream"))
	s := c.collector.find(name)
	interval := tick
	if name == "" {
		interval = time.Second
	} else if s == nil {
		reject(w, http.StatusNotFound, notOpen(name))
		return
	}
	defer c.collector.addViewer(s)()
	after, _ := strconv.ParseInt(r.Header.Get("Last-Event-ID"), 10, 64)
	out, end := httpio.StartEvents(w), time.Now().Add(eventStreamTimeout)
	view := view{collector: c.collector, stream: s, after: after}
	for out.Send(view.next()) {
		streamClosed := s != nil && c.source.Stream(name) != s.log
		if out.Buffered || time.Now().After(end) || streamClosed {
			out.ReconnectIn(interval)
			out.Send([]byte("event: end\ndata:\n\n")) // tells the page that the disconnect is planned
			return
		}
		wait := interval
		if name != "" && view.newest.IsZero() {
			wait = tick / 5 // the first records are being read
		}
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
			return
		case <-c.collector.done:
			return
		}
	}
}

// view tracks the updates that one open page has been sent.
type view struct {
	*collector
	stream     *stream         // nil for the stream overview
	after      int64           // the time of the last frame
	newest     evtid.ID        // the newest record of the live list
	listToken  staleness.Token // the live list's token when its IDs were last sent
	lastEvents map[string]string
}

// next returns the events that bring the page up to date, none if nothing is new.
func (v *view) next() []byte {
	var out bytes.Buffer
	server, nodes, frames := v.latest()
	v.writeIfChanged(&out, "server", server)
	v.writeIfChanged(&out, "nodes", nodes)
	switch {
	case v.stream == nil:
		writeEvent(&out, "streams", v.after, frames)
	case len(frames) > 0:
		writeEvent(&out, "frame", v.after, frames[0])
	}
	return out.Bytes()
}

// latest returns the collector's results since the previous call. The caller encodes them after the
// lock is released, because runtime components block on that lock when they emit notices.
func (v *view) latest() (backendStatus, []node, []frame) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.stream == nil {
		return v.backends, v.nodes, v.overviewFrames()
	}
	s := v.stream
	f := s.frame(v.after, 1)
	if f.Now <= v.after {
		return v.backends, v.nodes, nil
	}
	if s.list.token.Fresh() {
		v.addList(&f)
	}
	v.after = f.Now
	return v.backends, v.nodes, []frame{f}
}

// addList adds the changes of the live list to a frame.
func (v *view) addList(f *frame) {
	s := v.stream
	f.Newest = recordsAfter(s.list.rows, v.newest)
	v.newest = evtid.ID{} // an empty list is read again, and the page needs all of it
	if len(s.list.rows) > 0 {
		v.newest = s.list.rows[0].ID
	}
	if v.listToken == s.list.token {
		return
	}
	v.listToken = s.list.token
	f.Kept = make([]evtid.ID, len(s.list.rows))
	for i, r := range s.list.rows {
		f.Kept[i] = r.ID
	}
}

// overviewFrames returns a short frame for each stream. Streams are sampled at different times, so
// the frames overlap with earlier ones, and the browser overwrites the samples that it already has.
func (v *view) overviewFrames() []frame {
	frames := make([]frame, 0, len(v.streams))
	for _, s := range v.streams {
		f := s.frame(v.after-3*v.backgroundInterval().Milliseconds(), overviewTicks)
		f.Marks = nil
		f.Groups = worstGroup(f.Groups)
		frames = append(frames, f)
	}
	v.after = time.Now().UnixMilli()
	return frames
}

// writeIfChanged writes an event unless it equals the previous event of the same name.
func (v *view) writeIfChanged(out *bytes.Buffer, name string, value any) {
	data, err := json.Marshal(value)
	if err != nil {
		return
	}
	if v.lastEvents[name] == string(data) {
		return
	}
	if v.lastEvents == nil {
		v.lastEvents = map[string]string{}
	}
	v.lastEvents[name] = string(data)
	fmt.Fprintf(out, "event: %s\ndata: %s\n\n", name, data)
}

func writeEvent(out *bytes.Buffer, name string, id int64, value any) {
	data, err := json.Marshal(value)
	if err != nil {
		return // cannot happen for the types of this package
	}
	fmt.Fprintf(out, "event: %s\nid: %d\ndata: %s\n\n", name, id, data)
}
