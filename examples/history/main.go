// Command history shows a log that outlives its servers. It appends 100,000 orders, moves them to
// Parquet files, and erases one customer. Then it loses Redis and the archive, and restores the
// stream from the Parquet files.
//
//	go run ./examples/history
//
// With -bucket the files stay, for DuckDB.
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
	stream    = "shop/orders"
	customers = 1000
	forgotten = "customer-7" // has asked to be erased
)

var (
	keep   = flag.String("bucket", "", "a new directory in which the Parquet files stay")
	rounds = flag.Int("rounds", 100, "number of orders of each customer")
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
	bucket := cmp.Or(*keep, filepath.Join(temporary, "bucket"))
	if err := inDirectory(ctx, lost, fillAndErase); err != nil {
		return err
	}
	if err := os.CopyFS(bucket, os.DirFS(filepath.Join(lost, "history"))); err != nil {
		return err
	}
	if err := os.RemoveAll(lost); err != nil {
		return err
	}
	fmt.Println("lost Redis and the archive; the Parquet files are in", bucket)

	empty, err := archivefile.Open(filepath.Join(temporary, "restored.db"))
	if err != nil {
		return err
	}
	defer empty.Close()
	store, err := history.New(empty, history.Config{Bucket: bucket})
	if err != nil {
		return err
	}
	return inDirectory(ctx, filepath.Join(temporary, "new"), func(ctx context.Context, rt *runtime.Runtime) error {
		return restore(ctx, rt, store)
	})
}

func inDirectory(ctx context.Context, dir string, step func(context.Context, *runtime.Runtime) error) error {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	return errors.Join(step(ctx, rt), rt.Stop(context.Background()))
}

func fillAndErase(ctx context.Context, rt *runtime.Runtime) error {
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: stream, Durability: runtime.Commit})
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
	if err := store.Upload(ctx, stream); err != nil { // now, and not within ten minutes
		return err
	}
	usage, err := orders.Admin().Bucket(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("moved %d orders to %s: %d bytes of Parquet\n", *rounds*customers, usage.Location, usage.Bytes)

	erased, err := orders.Erase(ctx, forgotten)
	if err != nil {
		return err
	}
	fmt.Printf("erased the %d orders of %s\n", erased, forgotten)
	return nil
}

// restore makes an empty archive continue where the Parquet files end, and reads the stream from it.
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
		if record.Key() == forgotten {
			return fmt.Errorf("the erased record %s is back", record.ID)
		}
		read++
	}
	if want := *rounds * (customers - 1); read != want {
		return fmt.Errorf("read %d orders after the restore, want %d", read, want)
	}
	fmt.Printf("restored the stream from the Parquet files, and read %d orders\n", read)
	return nil
}
