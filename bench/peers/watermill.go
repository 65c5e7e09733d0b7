package main

import (
	"context"
	"fmt"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-redisstream/pkg/redisstream"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/redis/go-redis/v9"
)

func newRedisClient(j job) *redis.Client {
	return redis.NewClient(&redis.Options{Addr: j.redis, PoolSize: max(10, j.callers)})
}

// watermillPublish measures concurrent callers that each publish one message at a time to a Redis
// stream through Watermill.
func watermillPublish(ctx context.Context, j job) (Result, error) {
	client := newRedisClient(j)
	defer client.Close()
	p, err := redisstream.NewPublisher(redisstream.PublisherConfig{Client: client}, watermill.NopLogger{})
	if err != nil {
		return Result{}, err
	}
	result, err := measureCalls(j.records, j.callers, func() error {
		return p.Publish(j.stream, message.NewMessage(watermill.NewUUID(), payload))
	})
	if err != nil {
		return result, err
	}
	n, err := client.XLen(ctx, j.stream).Result()
	if err != nil {
		return result, err
	}
	if n != int64(result.Records) {
		return result, fmt.Errorf("the stream holds %d messages after %d were published", n, result.Records)
	}
	return result, nil
}
