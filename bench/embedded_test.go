package main

import (
	"testing"
	"time"
)

func TestEmbeddedCommandsCanBeMeasured(t *testing.T) {
	s := measureOnce(t, commandLoad{keys: 10, concurrent: time.Millisecond, solo: time.Millisecond}.onEvtlog)
	if s.records < entityCallers || s.soloP50 == 0 {
		t.Errorf("the sample is %+v", s)
	}
}
