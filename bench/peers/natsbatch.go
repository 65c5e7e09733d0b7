package main

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// jetstreamBatch publishes all records to one file replica as one fast batch, which waits for
// acknowledgements only when a window of messages is in flight.
func jetstreamBatch(ctx context.Context, j job) (Result, error) {
	const acks = 4
	return overLoopback(ctx, j, func(js jetstream.JetStream) (Result, error) {
		batch, err := jetstreamext.NewFastPublisher(js, jetstreamext.FastPublishFlowControl{
			Flow: window / acks, MaxOutstandingAcks: acks, AckTimeout: stall,
		})
		if err != nil {
			return Result{}, err
		}
		return timed(j.records, nil, func() error {
			for range j.records - 1 {
				if _, err := batch.Add(subject, payload); err != nil {
					return err
				}
			}
			_, err := batch.Commit(ctx, subject, payload)
			return err
		})
	})
}
