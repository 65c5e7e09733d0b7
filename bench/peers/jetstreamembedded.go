package main

import (
	"context"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// jetstreamCommands measures commands on a NATS server in this process, without a network.
func jetstreamCommands(ctx context.Context, j job) (Result, error) {
	s, err := startServer(j, &server.Options{DontListen: true})
	if err != nil {
		return Result{}, err
	}
	defer s.Shutdown()
	conn, err := nats.Connect("", nats.InProcessServer(s), nats.Timeout(serverTimeout))
	if err != nil {
		return Result{}, err
	}
	defer conn.Close()
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(serverTimeout))
	if err != nil {
		return Result{}, err
	}
	stream, err := createStream(ctx, js)
	if err != nil {
		return Result{}, err
	}
	return measureCommands(ctx, j, jetstreamStore{js, stream})
}

// jetstreamStore uses one subject for each key. A key's version is its last sequence number.
type jetstreamStore struct {
	js     jetstream.JetStream
	stream jetstream.Stream
}

func (s jetstreamStore) appendIf(ctx context.Context, key string, version uint64, event []byte) (uint64, error) {
	ack, err := s.js.Publish(ctx, subject+"."+key, event, jetstream.WithExpectLastSequencePerSubject(version))
	if err != nil {
		return 0, err
	}
	return ack.Sequence, nil
}

func (s jetstreamStore) count(ctx context.Context) (int, error) {
	info, err := s.stream.Info(ctx)
	if err != nil {
		return 0, err
	}
	return int(info.State.Msgs), nil
}
