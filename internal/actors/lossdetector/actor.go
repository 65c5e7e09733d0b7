package lossdetector

import (
	"context"

	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Spec returns the actor "lossdetector", which calls [Detector.Check] once a second while the stream is active.
func (d *Detector) Spec(tracker *activity.Tracker) supervise.Spec {
	spec := tracker.Periodic("lossdetector", func(ctx context.Context) error {
		if err := d.Check(ctx); err != nil {
			return err
		}
		if !d.Postponed() {
			return nil
		}
		return activity.ErrUnfinished
	})
	return tracker.AsleepIfEmpty(spec)
}
