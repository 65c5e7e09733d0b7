package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"
)

// broadcastLinger is the pause between two writes to a follower. "evtlog serve" pauses equally long
// with 100 followers, because one write for each event and follower would saturate the CPU.
const broadcastLinger = 10 * time.Millisecond

// A broadcaster is the baseline of serve-fanout. It copies the body of each POST to all followers
// without parsing or syncing, so its latency is what the clients, net/http and the kernel cost.
type broadcaster struct {
	mu sync.Mutex
	// log contains all bodies, and only grows. An offset is a length of log.
	log []byte
	// grown is closed and replaced whenever log grows.
	grown chan struct{}
}

func newBroadcaster() http.Handler {
	b := &broadcaster{grown: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /", b.post)
	mux.HandleFunc("GET /", b.follow)
	return mux
}

// runBroadcaster serves a broadcaster at the address args[0], in a child process.
func runBroadcaster(ctx context.Context, args []string, _ io.Writer) error {
	server := &http.Server{Addr: args[0], Handler: newBroadcaster()}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	err := server.ListenAndServe()
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// endOffset returns the offset of the end of log. Offsets have one width, so they sort as text.
func endOffset(log []byte) string { return fmt.Sprintf("%014d", len(log)) }

func (b *broadcaster) post(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.log = append(b.log, body...)
	close(b.grown)
	b.grown = make(chan struct{})
	w.Header().Set("Stream-Next-Offset", endOffset(b.log))
}

func (b *broadcaster) current() (log []byte, grown <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.log, b.grown
}

func (b *broadcaster) follow(w http.ResponseWriter, r *http.Request) {
	if !r.URL.Query().Has("live") {
		return // the request of isServing
	}
	sent := 0
	for {
		log, grown := b.current()
		_, err := fmt.Fprintf(w, "data:%s\nid:%s\n\n", log[sent:], endOffset(log))
		if err != nil {
			return
		}
		if err := http.NewResponseController(w).Flush(); err != nil {
			return
		}
		sent = len(log)
		time.Sleep(broadcastLinger)
		select {
		case <-grown:
		case <-r.Context().Done():
			return
		}
	}
}
