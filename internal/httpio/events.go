package httpio

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"
)

// Events is a response of server-sent events.
//
// Its retry and comment lines are not followed by an empty line. That would end an event
// without an id, and some clients would forget their position.
type Events struct {
	w http.ResponseWriter
	// Buffered is set by Send if middleware cannot flush. The client then gets the events only
	// at the end of the response, so end it as soon as it has something new.
	Buffered bool
}

// StartEvents begins the response. Unless it ends with ReconnectIn, an EventSource pauses for
// two to four seconds before it reconnects, so that the clients of a failed server spread out.
func StartEvents(w http.ResponseWriter) *Events {
	head := w.Header()
	head.Set("Content-Type", "text/event-stream")
	head.Set("Cache-Control", "no-cache, no-store, no-transform") // compression would collect events
	head.Set("X-Accel-Buffering", "no")                           // and so would nginx
	e := &Events{w: w}
	e.ReconnectIn(2*time.Second + rand.N(2*time.Second))
	return e
}

// ReconnectIn sets the pause between the end of the response and the client's next request.
func (e *Events) ReconnectIn(pause time.Duration) {
	fmt.Fprintf(e.w, "retry:%d\n", pause.Milliseconds())
}

// Send writes and flushes lines. It returns false if the client has gone.
func (e *Events) Send(lines []byte) bool {
	if _, err := e.w.Write(lines); err != nil {
		return false
	}
	err := http.NewResponseController(e.w).Flush()
	e.Buffered = errors.Is(err, http.ErrNotSupported)
	return err == nil || e.Buffered
}
