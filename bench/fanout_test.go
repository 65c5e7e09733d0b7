package main

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestFanOutCanBeMeasuredOnTheBroadcaster(t *testing.T) {
	server := httptest.NewServer(newBroadcaster())
	defer server.Close()
	s := measureOnce(t, func(ctx context.Context, e *env) (sample, error) {
		return e.fanOut(ctx, server.Listener.Addr().String(), 5)
	})
	if s.p99 <= 0 {
		t.Errorf("the sample is %+v", s)
	}
}

func TestFollowerFindsOffsetsOnlyAtTheStartOfALine(t *testing.T) {
	body := strings.Repeat("x", readBuffer) + "id:z\nid:a\n\nid:b\n"
	arrivals, size, err := readEvents(strings.NewReader(body), func(offset string) bool { return offset >= "b" })
	if err != nil {
		t.Fatal(err)
	}
	if len(arrivals) != 2 || arrivals[0].offset != "a" || size != len(body) {
		t.Errorf("read %v in %d bytes", arrivals, size)
	}
}
