// Command history demonstrates long-term storage in Parquet files. It appends 100,000 orders,
// uploads them to a bucket (here a local directory), and erases one customer's orders. It then
// discards Redis and the archive, and restores the stream from the Parquet files alone.
//
//	go run ./examples/history
//
// Pass -bucket DIR to keep the files, for example to query them with DuckDB.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

const (
	stream         = "shop/orders"
	customers      = 1000
	erasedCustomer = "customer-7" // the customer who asks to be erased
)

var (
	bucketDir = flag.String("bucket", "", "keep the Parquet files in this new `directory` (default: a temporary directory)")
	rounds    = flag.Int("rounds", 100, "number of orders per customer")
)

type order struct {
	Number int     `json:"number"`
	Status string  `json:"status"`
	Total  float64 `json:"total"`
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	temporary, err := os.MkdirTemp("", "history")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temporary)

	lost := filepath.Join(temporary, "lost")
	bucket := cmp.Or(*bucketDir, filepath.Join(temporary, "bucket"))
	if err := withRuntime(ctx, lost, fillAndErase); err != nil {
		return err
	}
	if err := os.CopyFS(bucket, os.DirFS(filepath.Join(lost, "history"))); err != nil {
		return err
	}
	if err := os.RemoveAll(lost); err != nil {
		return err
	}
	fmt.Println("deleted the data directory, keeping only a copy of the Parquet files in", bucket)

	empty, err := archivefile.Create(filepath.Join(temporary, "restored.db"))
	if err != nil {
		return err
	}
	defer empty.Close()
	store, err := history.New(empty, history.Config{Bucket: bucket})
	if err != nil {
		return err
	}
	return withRuntime(ctx, filepath.Join(temporary, "new"), func(ctx context.Context, rt *runtime.Runtime) error {
		return restore(ctx, rt, store)
	})
}

// withRuntime starts a runtime in dir, calls step, and stops the runtime.
func withRuntime(ctx context.Context, dir string, step func(context.Context, *runtime.Runtime) error) error {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	return errors.Join(step(ctx, rt), rt.Stop(context.Background()))
}

func fillAndErase(ctx context.Context, rt *runtime.Runtime) error {
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: stream})
	if err != nil {
		return err
	}
	for round := range *rounds {
		batch := make([][]evtlog.Field, customers)
		for i := range batch {
			status := []string{"placed", "paid", "shipped"}[rand.IntN(3)]
			total := float64(rand.IntN(20_000)) / 100
			event, err := evtlog.Marshal(order{Number: round*customers + i, Status: status, Total: total})
			if err != nil {
				return err
			}
			batch[i] = append(event, evtlog.F(evtlog.KeyField, fmt.Sprint("customer-", i)))
		}
		if _, err := orders.AppendBatch(ctx, batch...); err != nil {
			return err
		}
	}
	store := orders.Admin().Archive().(*history.Archive)
	if err := store.Upload(ctx, stream); err != nil { // do not wait for the periodic upload
		return err
	}
	usage, err := orders.Admin().Bucket(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("uploaded %d orders to the bucket %s (%d bytes of Parquet)\n", *rounds*customers, usage.Location, usage.Bytes)

	erased, err := orders.Erase(ctx, erasedCustomer)
	if err != nil {
		return err
	}
	fmt.Printf("erased the %d orders of %s\n", erased, erasedCustomer)
	return nil
}

// restore initializes an empty archive from the Parquet files, and verifies the stream's contents.
// To restore a data directory in place, run "evtlog restore --data".
func restore(ctx context.Context, rt *runtime.Runtime, store *history.Archive) error {
	if _, err := store.Restore(ctx, stream); err != nil {
		return err
	}
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: stream, Archive: store})
	if err != nil {
		return err
	}
	read := 0
	for record, err := range orders.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		if record.Key() == erasedCustomer {
			return fmt.Errorf("erased record %s reappeared after the restore", record.ID)
		}
		read++
	}
	if want := *rounds * (customers - 1); read != want {
		return fmt.Errorf("read %d orders after the restore, but expected %d", read, want)
	}
	fmt.Printf("restored the stream from the Parquet files, and read %d orders\n", read)
	return nil
}
