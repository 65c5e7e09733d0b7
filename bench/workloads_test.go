//go:build tooltests

package main

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/evtlog/evtlog/runtime"
)

// measureOnce runs m in a new environment.
func measureOnce(t *testing.T, m measurement) sample {
	t.Helper()
	e, err := newEnv(t.Context(), options{}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer e.close()
	s, err := m(t.Context(), e)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestCommittedPipelineCanBeMeasured(t *testing.T) {
	s := measureOnce(t, measurePipeline(pipelineLoad{events: 20, durability: runtime.Commit}))
	if s.records != 20 {
		t.Errorf("the sample is %+v", s)
	}
}

func TestEmbeddedCommandsCanBeMeasured(t *testing.T) {
	const d = time.Millisecond
	s := measureOnce(t, commandLoad{keys: 10 * entityCallers, concurrent: d, solo: d, creating: d, streams: 2, readers: true}.onEvtlog)
	if s.records < entityCallers || s.soloP50 == 0 || s.newKeys.records < entityCallers {
		t.Errorf("the sample is %+v", s)
	}
}

func TestDeadlinesCanBeMeasured(t *testing.T) {
	s := measureOnce(t, func(ctx context.Context, e *env) (sample, error) { return measureDeadlines(ctx, e, 20, 5) })
	if s.p99 == 0 {
		t.Errorf("the sample is %+v", s)
	}
}
