package main

import (
	"context"
	"fmt"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-redisstream/pkg/redisstream"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/redis/go-redis/v9"
)

func goRedis(j job) *redis.Client {
	return redis.NewClient(&redis.Options{Addr: j.redis, PoolSize: max(10, j.callers)})
}

// watermillPublish publishes from many goroutines, each waiting for its reply.
func watermillPublish(ctx context.Context, j job) (Result, error) {
	client := goRedis(j)
	defer client.Close()
	p, err := redisstream.NewPublisher(redisstream.PublisherConfig{Client: client}, watermill.NopLogger{})
	if err != nil {
		return Result{}, err
	}
	result, err := called(j.records, j.callers, func() error {
		return p.Publish(j.stream, message.NewMessage(watermill.NewUUID(), payload))
	})
	if err != nil {
		return result, err
	}
	if n, err := client.XLen(ctx, j.stream).Result(); err != nil || n != int64(result.Records) {
		return result, fmt.Errorf("the stream holds %d messages after %d were published: %w", n, result.Records, err)
	}
	return result, nil
}
