package main

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// recordID returns the ID of generated record number n, counting from 1.
func recordID(n int) evtid.ID {
	base := uint64(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()-evtid.EpochMillis) << 22
	id, err := evtid.FromSnowflake(base + uint64(n))
	if err != nil {
		panic(err)
	}
	return id
}

// recordsFrom generates n consecutive records, starting with record number first.
func recordsFrom(first, n int) []evtlog.Record {
	out := make([]evtlog.Record, n)
	for i := range out {
		out[i] = evtlog.Record{ID: recordID(first + i), Fields: gameEvent(first + i)}
	}
	return out
}

// extendArchive appends the generated records have+1 through want to arch, which must already
// contain the earlier records.
func extendArchive(ctx context.Context, arch archive.Archive, stream evtlog.StreamName, have, want, batchSize int) error {
	prev := evtid.ID{}
	if have > 0 {
		prev = recordID(have)
	}
	for have < want {
		n := min(batchSize, want-have)
		w, err := arch.Append(ctx, stream, prev, recordsFrom(have+1, n))
		if err != nil {
			return err
		}
		prev = w
		have += n
	}
	return nil
}

// countWindow reads w and returns the number of records in it.
func countWindow(ctx context.Context, r evtlog.Reader, w evtlog.Window) (n int, err error) {
	for _, err := range r.Read(ctx, w) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// checkCount returns the error of a read, or a new error if the read succeeded but returned the
// wrong number of records.
func checkCount(got, want int, err error) error {
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("read %d records of %d", got, want)
	}
	return nil
}
