// Command history shows a log that outlives its servers. It appends 100,000 orders, moves them to
// a directory of Parquet files, and erases one customer. Then it loses Redis and the archive, and
// restores the stream from the directory. It needs nothing installed:
//
//	go run ./examples/history -o json
//
// With --bucket the files stay, for DuckDB. Read scenario.go first.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/volume"
)

func main() {
	format := flag.String("o", "text", "output: text or json")
	bucket := flag.String("bucket", "", "an empty directory or s3:// prefix (default: a temporary directory)")
	flag.Parse()
	if err := run(*format, *bucket); err != nil {
		fmt.Fprintln(os.Stderr, "history:", err)
		os.Exit(1)
	}
}

func run(format, bucket string) error {
	if format != "text" && format != "json" {
		return fmt.Errorf("-o is %q; use text or json", format)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "evtlog-history")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	s := scenario{events: 100_000, bucket: cmp.Or(bucket, filepath.Join(dir, "bucket")), newArchive: fileIn(dir), progress: os.Stderr}
	if err := s.run(ctx); err != nil {
		return err
	}
	if format == "json" {
		return json.NewEncoder(os.Stdout).Encode(s.report)
	}
	_, err = fmt.Printf("appended %d, erased %d, restored %d, erased and found again %d\n", s.Appended, s.Erased, s.Restored, s.ErasedFound)
	return err
}

// fileIn makes archives that are a file in dir.
func fileIn(dir string) func() (archive.Archive, func(), error) {
	return func() (archive.Archive, func(), error) {
		path := filepath.Join(dir, "archive.db")
		file, err := volume.Open(path)
		return file, func() { _, _ = file.Close(), os.Remove(path) }, err
	}
}
