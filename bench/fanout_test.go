package main

import (
	"strings"
	"testing"
)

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
