package recipes

import (
	"context"
	"errors"
	"log"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestHistoryUploadsToBucket(t *testing.T) {
	t.Parallel()
	ctx, redisURL, bucketURL := wait.Context(t), redistest.Start(t).URL(), t.TempDir()
	nodes := evtlogtest.NewArchive()

	store, err := history.New(nodes, history.Config{Bucket: bucketURL, S3: s3.Open})
	if err != nil {
		log.Fatal(err)
	}
	rt, err := runtime.Start(ctx, runtime.Config{
		Redis:   runtime.Redis{URL: redisURL},
		Archive: store,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(context.Background())

	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		t.Fatal(err)
	}
	_, err = orders.Append(ctx, evtlog.F(evtlog.KeyField, "ada"))
	if err := errors.Join(err, store.Upload(ctx, orders.Name())); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(bucketURL, "shop", "orders", "*.parquet"))
	if len(files) != 1 {
		t.Errorf("the bucket contains %v (error: %v), want one Parquet file", files, err)
	}
}
