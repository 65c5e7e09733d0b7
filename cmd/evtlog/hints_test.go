package main

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestFirstMistakesNameTheNextStep(t *testing.T) {
	node := redistest.Start(t, "--cluster-enabled", "yes", "--cluster-port", strings.TrimPrefix(redistest.FreeAddr(t), "127.0.0.1:"))
	for _, c := range []struct {
		line, want string
		code       int
	}{
		{"group ls q/s --server http://127.0.0.1:4437", "the EVTLOG_REDIS_URL that", exitUsage},
		{"dead ls q/s --server=http://127.0.0.1:4437", "the EVTLOG_REDIS_URL that", exitUsage},
		{"stream ls --redis " + node.URL(), "redis-cli --cluster create", exitUnavailable},
	} {
		if code, _, stderr := cli(t, "", strings.Fields(c.line)...); code != c.code || !strings.Contains(stderr, c.want) {
			t.Errorf("evtlog %s: exit %d, %q; want %d, %q", c.line, code, stderr, c.code, c.want)
		}
	}
}
