package server

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// configWithStreams returns the configuration of a new data directory. streams is a list in YAML.
func configWithStreams(t *testing.T, redis, streams string) Config {
	t.Helper()
	cfg, err := Load(writeTempFile(t, fmt.Sprintf("data: %q\nredis: {url: %q}\nstreams: %s", t.TempDir(), redis, streams)), environment())
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func TestCommitDurabilityArchivesBeforeTheReply(t *testing.T) {
	t.Parallel()
	s := start(t, configWithStreams(t, redistest.Start(t).URL(), "[{name: a/*}]"))
	for range 3 {
		res, err := http.Post(s.URL()+"/a/b", "application/json", strings.NewReader("1"))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		archived, err := s.store.Watermark(t.Context(), "a/b")
		if err != nil {
			t.Fatal(err)
		}
		if id := res.Header.Get("Stream-Next-Offset"); id == "" || archived.String() != id {
			t.Fatalf("%s for the record %q, and the archive ends at %q", res.Status, id, archived)
		}
	}
}

func TestCheckAndBannerStateTheDurability(t *testing.T) {
	t.Parallel()
	external := redistest.Start(t).URL()
	for _, c := range []struct {
		redis, streams, want string
		allSurvive           bool
	}{
		{"", "[{name: a/b}]", "durability commit", true},
		{"", "[{name: a/b}, {name: a/c, durability: batch:50}]", "durability batch:50", false},
		{external, "[{name: b/b}]", "durability commit", true},
		{external, "[{name: c/b, durability: commit}, {name: c/c, durability: batch:50}]", "durability batch:50", false},
		{external, "[{name: d/b, durability: commit}, {name: d/c, read_only: true}]", "durability commit", false},
	} {
		cfg := configWithStreams(t, c.redis, c.streams)
		plan, err := cfg.Check()
		if err != nil {
			t.Fatal(err)
		}
		banner := start(t, cfg).Describe()
		if !strings.Contains(plan, c.want) || !strings.Contains(banner, c.want) {
			t.Errorf("%s: want %q in both:\n%s\n%s", c.streams, c.want, plan, banner)
		}
		if strings.Contains(banner, "every acknowledged record survives") != c.allSurvive {
			t.Errorf("%s: the banner misstates what survives a crash:\n%s", c.streams, banner)
		}
	}
}
