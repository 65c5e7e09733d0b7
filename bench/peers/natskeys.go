package main

import (
	"context"
	"strconv"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// overLoopback runs measure on one file replica. It connects over loopback, as evtlog does.
func overLoopback(ctx context.Context, j job, measure func(jetstream.JetStream) (Result, error)) (Result, error) {
	e, err := startJetStream(ctx, j.dir, 1)
	if err != nil {
		return Result{}, err
	}
	defer e.close()
	conn, err := nats.Connect(e.servers[0].ClientURL())
	if err != nil {
		return Result{}, err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return Result{}, err
	}
	result, err := measure(js)
	if err != nil {
		return result, err
	}
	return result, e.check(ctx, result.Records)
}

// jetstreamGuarded measures each call of publish.
func jetstreamGuarded(ctx context.Context, j job, publish func(jetstream.JetStream) error) (Result, error) {
	return overLoopback(ctx, j, func(js jetstream.JetStream) (Result, error) {
		return called(j.records, j.callers, func() error { return publish(js) })
	})
}

// jetstreamIdempotent publishes each message with an id of its own.
func jetstreamIdempotent(ctx context.Context, j job) (Result, error) {
	var n atomic.Int64
	return jetstreamGuarded(ctx, j, func(js jetstream.JetStream) error {
		_, err := js.Publish(ctx, subject, payload, jetstream.WithMsgID(strconv.FormatInt(n.Add(1), 10)))
		return err
	})
}

// jetstreamIfLast publishes to a subject for each caller, with its expected last sequence.
func jetstreamIfLast(ctx context.Context, j job) (Result, error) {
	type key struct {
		subject string
		last    uint64
	}
	free := make(chan key, j.callers)
	for i := range j.callers {
		free <- key{subject: subject + "." + strconv.Itoa(i)}
	}
	return jetstreamGuarded(ctx, j, func(js jetstream.JetStream) error {
		k := <-free
		ack, err := js.Publish(ctx, k.subject, payload, jetstream.WithExpectLastSequencePerSubject(k.last))
		if err == nil {
			free <- key{k.subject, ack.Sequence}
		}
		return err
	})
}
