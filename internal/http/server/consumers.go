package server

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/runtime"
)

// Consumer configures a consumer that delivers the records of a group to a webhook.
type Consumer struct {
	// Stream is a served stream, or a pattern from Config.Streams to consume each matching stream.
	Stream evtlog.StreamName `yaml:"stream"`
	Group  string            `yaml:"group"`
	// Push and Secret are the arguments of [httplog.Push].
	Push   string `yaml:"push"`
	Secret string `yaml:"secret"`
	// FromNew begins a new group with the next record, instead of the oldest.
	FromNew bool `yaml:"from_new"`
	// Ordered, Workers and MaxDeliveries set the fields of the same names in
	// [runtime.ConsumerConfig].
	Ordered       bool `yaml:"ordered"`
	Workers       int  `yaml:"workers"`
	MaxDeliveries int  `yaml:"max_deliveries"`
	// Delay sets [runtime.ConsumerConfig.Delay]. An explicit zero means [runtime.NoDelay].
	Delay *timearg.Duration `yaml:"delay"`
}

func (c Consumer) delay() time.Duration {
	switch {
	case c.Delay == nil:
		return 0
	case *c.Delay == 0:
		return runtime.NoDelay
	}
	return time.Duration(*c.Delay)
}

// checkConsumers validates the consumers as far as possible without connecting to Redis.
func (c Config) checkConsumers() error {
	for i, consumer := range c.Consumers {
		if err := c.checkConsumer(consumer); err != nil {
			return fmt.Errorf("consumers[%d]: %w", i, err)
		}
	}
	return nil
}

func (c Config) checkConsumer(consumer Consumer) error {
	stream, served := c.streamSettings(consumer.Stream)
	if !served || checkSelector(consumer.Stream) != nil {
		return &evtlog.ConfigError{Field: "stream", Value: string(consumer.Stream), Reason: "not served by this server", Hint: "add the stream to the streams list"}
	}
	if err := consumer.check(stream, c.Archive.configured()); err != nil {
		return err
	}
	for _, other := range c.Streams { // a stream of a pattern may have settings of its own
		if other.Name != stream.Name && matches(consumer.Stream, other.Name) {
			if err := consumer.check(other, c.Archive.configured()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c Consumer) check(stream Stream, archived bool) error {
	if c.Delay != nil && *c.Delay < 0 {
		return &evtlog.ConfigError{Field: "delay", Value: time.Duration(*c.Delay).String(), Reason: "must not be negative"}
	}
	lifetime := lifecycle.Lifetime{Stream: stream.Name, Retention: stream.retention(), Expire: time.Duration(stream.Expire), Archived: archived}
	if err := lifetime.CheckDelay(c.delay()); err != nil {
		return err
	}
	push, err := httplog.Push(c.Push, c.Secret)
	if err != nil {
		return err
	}
	// New checks the settings, and starts nothing.
	_, err = streamconsumer.New(streamconsumer.Config{Stream: exampleName(c.Stream), Group: c.Group, Handler: push, Workers: c.Workers, MaxDeliveries: c.MaxDeliveries, Delay: c.delay()}, nil, nil)
	return err
}

// startConsumers starts the consumers of one stream.
func (c *catalog) startConsumers(ctx context.Context, stream *runtime.Stream) error {
	for i, consumer := range c.cfg.Consumers {
		if !matches(consumer.Stream, stream.Name()) {
			continue
		}
		if _, err := stream.Group(consumer.Group).Consume(ctx, c.pushHandlers[i], consumer.config()); err != nil {
			return fmt.Errorf("consumers[%d]: %w", i, consumer.explainDelayError(err))
		}
	}
	return nil
}

func (c Consumer) config() runtime.ConsumerConfig {
	cfg := runtime.ConsumerConfig{Ordered: c.Ordered, Workers: c.Workers, MaxDeliveries: c.MaxDeliveries, Delay: c.delay()}
	if c.FromNew {
		cfg.Start = evtlog.FromNew
	}
	return cfg
}

// explainDelayError rewords the error for a consumer that omits the delay of a delayed group. The
// runtime reports the omitted value as 0s, which would mislead because "delay: 0s" in YAML removes
// the delay.
func (c Consumer) explainDelayError(err error) error {
	rejected, ok := errors.AsType[*evtlog.ConfigError](err)
	if !ok || rejected.Field != "Delay" || c.Delay != nil {
		return err
	}
	return &evtlog.ConfigError{
		Field: "delay", Reason: "not set, but " + rejected.Reason,
		Hint: `set the same delay, or set "delay: 0s" to deliver all waiting records now`,
	}
}

// describe summarizes the consumer. It shows only the host of the URL, because the rest may be
// secret.
func (c Consumer) describe() string {
	to, _ := url.Parse(c.Push) // check has accepted it
	text := fmt.Sprintf("%s is delivered to %s by group %s", c.Stream, to.Host, c.Group)
	if delay := c.delay(); delay > 0 {
		text += fmt.Sprintf(", delayed by %s", delay)
	}
	if c.Ordered {
		text += ", ordered by key"
	}
	if c.Secret == "" {
		text += ", unsigned"
	}
	return text
}
