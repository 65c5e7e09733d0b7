package redislog

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/codec/producer"
)

// producerTTL is how long Redis keeps a producer's state after its last append, as the Durable
// Streams protocol recommends.
const producerTTL = 7 * 24 * time.Hour

// Producer returns the state of an idempotent producer, identified by its [wire.ProducerHash]. It
// does not set the field Recent.
func (l *Log) Producer(ctx context.Context, hash string) (producer.State, error) {
	values, err := query(ctx, l, "state of a producer", command{"MGET", ProducerKey(l.stream, hash)}, redis.Strings)
	if err != nil {
		return producer.State{}, err
	}
	return parseProducer(strings.Join(values, ""))
}

// parseProducer parses the value of a producer's key. "" is an unknown producer.
func parseProducer(value string) (state producer.State, err error) {
	if value == "" {
		return state, nil
	}
	entry, text, _ := strings.Cut(value, " ")
	next, err := producer.ParsePosition(text)
	if err != nil {
		return state, protocolError(err.Error())
	}
	state.Next = &next
	state.Last, err = idAtOrBelow(entry)
	return state, err
}

// producerStep returns the argument that tells atomic.lua to check and advance a producer's
// position.
func (a *AtomicRequest) producerStep() string {
	expected := ""
	if a.Part.Expected != nil {
		expected = a.Part.Expected.String()
	}
	return expected + " " + a.Tag.Next + " " + strconv.FormatInt(millis(producerTTL), 10)
}
