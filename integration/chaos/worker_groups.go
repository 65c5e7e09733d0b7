package main

import (
	"context"
	"time"
)

// This file is the work on what the archive keeps of groups: positions and pauses.

// reportPositions reports the positions that the archive has.
func (w *worker) reportPositions(ctx context.Context) {
	for _, stream := range []string{"", keyedStream, briefStream, ledgerStream} {
		positions, _ := w.sys.positions(ctx, stream) // positionsAreTrue checks a lack of them
		for _, e := range positions {
			w.report(e)
		}
	}
}

// pauseGroup pauses pausedGroup at the first start. A later start must find the pause.
func (w *worker) pauseGroup(ctx context.Context) {
	if w.By != owner(w.By)+".1" {
		return
	}
	w.retry(ctx, "pause", w.sys.pause)
	w.report(entry{What: paused, Stream: keyedStream, Group: pausedGroup})
}

// resumeGroup ends the pause, if that is the job of this worker.
func (w *worker) resumeGroup(ctx context.Context) {
	if !w.Erase {
		return
	}
	w.report(entry{What: resuming, Stream: keyedStream, Group: pausedGroup})
	w.retry(ctx, "resume", w.sys.resume)
}

// retry makes a call until it succeeds, or ctx ends.
func (w *worker) retry(ctx context.Context, name string, f func(context.Context) error) {
	for ; ctx.Err() == nil; pause(ctx, 300*time.Millisecond) {
		call, cancel := context.WithTimeout(ctx, 20*time.Second)
		err := f(call)
		cancel()
		if err == nil {
			return
		}
		w.report(entry{What: noted, Text: name + ": " + err.Error()})
	}
}
