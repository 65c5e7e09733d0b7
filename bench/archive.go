package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// archiveBatchSize is the number of records per append to the archive.
const archiveBatchSize = 5_000

// runArchivePacked compares the disk usage of an archive file with the size of its events.
func runArchivePacked(ctx context.Context, e *env) ([]Row, error) {
	store, err := filestore.Open(e.path("packed.db"))
	if err != nil {
		return nil, err
	}
	size, note, err := fillJSON(ctx, e, store)
	closeErr := store.Close()
	used, usageErr := diskUsage(store.Path())
	err = errors.Join(err, closeErr, usageErr, os.Remove(store.Path()))
	row := Row{Name: "archive-packed", Against: "the JSON", Unit: "bytes", Product: float64(used), Limit: float64(size), Note: note}
	return []Row{row.withResult(ratio(row.Product, row.Limit), atMost(0.25))}, err
}

// fillJSON archives generated JSON events and returns their uncompressed size in bytes.
func fillJSON(ctx context.Context, e *env, store *filestore.Store) (size int, note string, err error) {
	var watermark evtid.ID
	events := e.pick(500_000, 50_000)
	for n := 0; n < events; n += archiveBatchSize {
		records := recordsFrom(n+1, archiveBatchSize)
		for i := range records {
			event := orderJSON(n + i)
			records[i].Fields = []evtlog.Field{evtlog.F("data", event)}
			size += len(event)
		}
		watermark, err = store.Append(ctx, streamOf("orders"), watermark, records)
		if err != nil {
			return 0, "", err
		}
	}
	return size, fmt.Sprintf("%d made-up order events of %d bytes", events, size/events), nil
}
