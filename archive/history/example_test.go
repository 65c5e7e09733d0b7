package history_test

import (
	"context"
	"fmt"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
)

// This example recovers a record from the bucket after its archive was lost. See examples/history
// for a version that uses the runtime.
func ExampleArchive_Restore() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "bucket")
	defer os.RemoveAll(dir)

	lost, _ := history.New(evtlogtest.NewArchive(), history.Config{Bucket: dir})
	id, _ := evtlog.ParseID("EVT0KHTOWnGLuC")
	lost.Append(ctx, "shop/orders", evtlog.ID{}, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("key", "ada")}}})
	lost.Upload(ctx, "shop/orders")

	store, _ := history.New(evtlogtest.NewArchive(), history.Config{Bucket: dir})
	fmt.Println(store.Restore(ctx, "shop/orders"))
	for r, err := range store.Read(ctx, "shop/orders", archive.Range{Key: "ada"}) {
		fmt.Println(r.ID, r.Key(), err)
	}
	// Output:
	// 1 <nil>
	// EVT0KHTOWnGLuC ada <nil>
}
