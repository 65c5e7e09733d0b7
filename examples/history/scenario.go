package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

const (
	stream    = "shop/orders"
	customers = 1000
	// forgotten has asked to be erased.
	forgotten = "customer-7"
)

type order struct {
	Number int     `json:"number"`
	Status string  `json:"status"`
	Total  float64 `json:"total"`
}

type report struct {
	Appended    int `json:"appended"`
	Erased      int `json:"erased"`
	Restored    int `json:"restored"`
	ErasedFound int `json:"erased_found"`
}

type scenario struct {
	report
	events int
	bucket string
	// newArchive returns an empty archive, and the function that destroys it.
	newArchive func() (archive.Archive, func(), error)
	progress   io.Writer
}

func (s *scenario) run(ctx context.Context) error {
	if err := s.onNewServers(ctx, s.fillAndErase); err != nil {
		return err
	}
	fmt.Fprintln(s.progress, "lost Redis and the archive")
	if err := s.onNewServers(ctx, s.restore); err != nil {
		return err
	}
	if s.Restored != s.Appended-s.Erased || s.ErasedFound > 0 {
		return fmt.Errorf("the numbers do not add up: %+v", s.report)
	}
	return nil
}

// onNewServers calls use with an empty Redis and an empty archive, and then destroys both.
func (s *scenario) onNewServers(ctx context.Context, use func(context.Context, *runtime.Runtime, *history.Archive) error) error {
	url, stopRedis, err := evtlogtest.StartRedis(ctx)
	if err != nil {
		return err
	}
	defer stopRedis()
	local, destroy, err := s.newArchive()
	if err != nil {
		return err
	}
	defer destroy()
	// By default records stay in the archive for a day. Here they leave it once they are uploaded.
	store, err := history.New(local, history.Config{Bucket: s.bucket, Local: time.Nanosecond})
	if err != nil {
		return err
	}
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	return errors.Join(use(ctx, rt, store), rt.Stop(context.WithoutCancel(ctx)))
}

func (s *scenario) fillAndErase(ctx context.Context, rt *runtime.Runtime, store *history.Archive) error {
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: stream, Retention: evtlog.KeepLast(1000), Archive: store})
	if err != nil {
		return err
	}
	for s.Appended < s.events {
		if err := s.appendOrders(ctx, orders); err != nil {
			return err
		}
	}
	if err := store.Tend(ctx, stream); err != nil { // now, and not within ten minutes
		return err
	}
	usage, err := orders.Bucket(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(s.progress, "moved %d orders to %s: %d bytes of Parquet\n", s.Appended, s.bucket, usage.Bytes)
	if s.Erased, err = orders.Erase(ctx, forgotten); err == nil {
		fmt.Fprintf(s.progress, "erased the %d orders of %s\n", s.Erased, forgotten)
	}
	return err
}

// appendOrders appends one order of each customer, and archives them.
func (s *scenario) appendOrders(ctx context.Context, orders *runtime.Stream) error {
	batch := make([][]evtlog.Field, customers)
	for i := range batch {
		s.Appended++
		status := []string{"placed", "paid", "shipped"}[rand.IntN(3)]
		data, err := evtlog.Marshal(order{Number: s.Appended, Status: status, Total: float64(rand.IntN(20_000)) / 100})
		if err != nil {
			return err
		}
		batch[i] = []evtlog.Field{evtlog.F(evtlog.KeyField, fmt.Sprint("customer-", i)), data}
	}
	if _, err := orders.AppendBatch(ctx, batch); err != nil {
		return err
	}
	return orders.Sweep(ctx)
}

func (s *scenario) restore(ctx context.Context, rt *runtime.Runtime, store *history.Archive) error {
	if _, err := store.Restore(ctx, stream); err != nil {
		return err
	}
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: stream, Archive: store})
	if err != nil {
		return err
	}
	for record, err := range orders.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		if s.Restored++; record.Key() == forgotten {
			s.ErasedFound++
		}
	}
	fmt.Fprintf(s.progress, "restored the stream from the bucket, and read %d orders\n", s.Restored)
	return nil
}
