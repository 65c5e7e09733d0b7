package archivefile_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
)

func ExampleOpen() {
	dir, err := os.MkdirTemp("", "archive")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file, err := archivefile.Create(filepath.Join(dir, "archive.db"))
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	ctx := context.Background()
	id, err := evtid.Parse("EVT0KHTOWnGLuC")
	if err != nil {
		log.Fatal(err)
	}
	records := []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("event", "scored")}}}
	if _, err := file.Append(ctx, "cm/feed", evtid.ID{}, records); err != nil {
		log.Fatal(err)
	}
	for rec, err := range file.Read(ctx, "cm/feed", archive.Range{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(rec.ID, rec.Fields)
	}
	// Output: EVT0KHTOWnGLuC [{event scored}]
}
