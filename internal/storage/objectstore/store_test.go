package objectstore

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/testing/s3test"
)

func TestExactlyOneConcurrentPutSucceeds(t *testing.T) {
	t.Parallel()
	server := s3test.Start()
	defer server.Close()
	for _, location := range []string{server.URL, t.TempDir()} {
		s, err := Open(location, s3.Open)
		err = errors.Join(err, Probe(t.Context(), s))
		if err != nil {
			t.Fatal(err)
		}
		o := archive.Object{Name: "q/s/1"}
		for round := range 3 {
			var all sync.WaitGroup
			var lost atomic.Int64
			for i := range 4 {
				all.Go(func() {
					if errors.Is(s.Put(t.Context(), o, fmt.Append(nil, round, i)), archive.ErrObjectChanged) {
						lost.Add(1)
					}
				})
			}
			all.Wait()
			list, err := s.List(t.Context(), "", "", 10)
			if lost.Load() != 3 || len(list) != 1 {
				t.Fatalf("%s: %d of 4 writes lost; %v, %v", location, lost.Load(), list, err)
			}
			if _, err := s.Get(t.Context(), o, 0, 1); !errors.Is(err, archive.ErrObjectChanged) {
				t.Fatalf("%s: a read of the old version: %v", location, err)
			}
			o = list[0]
		}
	}
}

func TestMissingRootDirectoryIsAnError(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s, _ := Open(root, nil)
	os.Remove(root)
	if _, err := s.List(t.Context(), "q/s/", "", 1); err == nil || s.Put(t.Context(), archive.Object{Name: "q/s/1"}, nil) == nil {
		t.Fatal("it can be listed or written")
	}
}

func TestOpenRejectsInvalidLocationsWithoutLeakingSecrets(t *testing.T) {
	t.Parallel()
	for location, want := range map[string]string{
		"":           "a location is required",
		"s3:/events": "s3://bucket",
		"s3://events?endpoint=https://me:hidden@host":    "AWS_SECRET_ACCESS_KEY",
		"s3://events?endpoint=http://host;region=hidden": "with &",
		"s3://events?endpoint=":                          "one value",
		"s3://events?region=a&region=b":                  "one value",
		"gs://events":                                    "s3://bucket",
		"s3://":                                          "empty",
		"s3://me:hidden@events":                          "AWS_SECRET_ACCESS_KEY",
		"s3://events?secret=hidden":                      "endpoint and region",
		"s3://events?endpoint=host:9000":                 "http://host:port",
	} {
		if _, err := Open(location, s3.Open); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%q: %v; want %q", location, err, want)
		}
	}
}
