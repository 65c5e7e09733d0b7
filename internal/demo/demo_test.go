package demo

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/demo/devredis"
)

func TestTheDemoShowsNoRedisPassword(t *testing.T) {
	t.Parallel()
	var banner strings.Builder
	d := demo{cfg: Config{Progress: &banner}, srv: devredis.Server{URL: "redis://:hunter2@db:6379"}, store: &cluster{nodes: []*archiveNode{{}}}}
	d.welcome("http://127.0.0.1:8080/")
	for _, text := range []string{banner.String(), d.replayCommand()} {
		if strings.Contains(text, "hunter2") || !strings.Contains(text, "db:6379") {
			t.Errorf("the demo shows: %s", text)
		}
	}
}
