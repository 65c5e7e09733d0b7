package server

import (
	"context"
	"log/slog"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// onLog is a destination for logs that calls a function for each line.
type onLog func()

func (f onLog) Write(line []byte) (int, error) {
	f()
	return len(line), nil
}

func startWithRoomForOneStream(t *testing.T) *Server {
	t.Helper()
	return start(t, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "p/*"}}, MaxStreams: 1,
		Consumers: []Consumer{{Stream: "p/*", Group: "mail", Push: "http://127.0.0.1:1"}},
	})
}

func TestAClientThatDisconnectsCannotExceedMaxStreams(t *testing.T) {
	t.Parallel()
	s := startWithRoomForOneStream(t)
	ctx, disconnect := context.WithCancel(wait.Context(t))
	defer disconnect()
	s.catalog.log = slog.New(slog.NewTextHandler(onLog(disconnect), nil)) // the catalog logs before it starts the consumers
	s.catalog.get(ctx, "p/a", true)
	if ctx.Err() == nil {
		t.Fatal("the client has not disconnected")
	}
	wantStatus(t, s, "PUT", "/p/b", 403)
	wantOpen(t, s, "p/a")
}

func TestAStreamWhoseConsumersFailToStartCountsTowardMaxStreams(t *testing.T) {
	t.Parallel()
	s := startWithRoomForOneStream(t)
	s.catalog.cfg.Consumers[0].Workers = -1
	for range 2 { // the second attempt finds that the stream exists
		if _, _, err := s.catalog.get(wait.Context(t), "p/a", true); err == nil {
			t.Fatal("the consumer has started")
		}
	}
	s.catalog.cfg.Consumers[0].Workers = 0
	wantStatus(t, s, "PUT", "/p/b", 403)
	wantStatus(t, s, "PUT", "/p/a", 200)
	wantOpen(t, s, "p/a")
}

func TestAStreamThatWasNeverStoredDoesNotCountTowardMaxStreams(t *testing.T) {
	t.Parallel()
	s := startWithRoomForOneStream(t)
	if _, err := s.catalog.create(wait.Context(t), Stream{Name: "p/a", KeepLast: -1}); err == nil {
		t.Fatal("the stream was created")
	}
	wantStatus(t, s, "PUT", "/p/b", 201)
}
