package main

import (
	"io"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/tools"
	"github.com/evtlog/evtlog/runtime"
)

// measureOnce runs m in a new environment.
func measureOnce(t *testing.T, m measurement) sample {
	t.Helper()
	tools.Test(t) // redis-cli and redis-benchmark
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
