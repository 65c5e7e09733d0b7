package main

import (
	"testing"
	"time"
)

func TestCommandWorkloadsStoreEveryEvent(t *testing.T) {
	for _, name := range []string{"jetstream-commands", "sqlite-commands", "sqlite-batched-commands"} {
		j := job{dir: t.TempDir(), sync: "always", callers: 4, keys: 3, concurrent: time.Millisecond, solo: time.Millisecond}
		result, err := workloads()[name](t.Context(), j)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if result.Records < j.callers || result.SoloP50 == 0 {
			t.Errorf("%s gives %+v", name, result)
		}
	}
}

func TestSQLiteSyncsEveryCommit(t *testing.T) {
	var mode string
	var synchronous int
	_, err := withSQLite(job{dir: t.TempDir()}, func(s sqliteStore) (Result, error) {
		return Result{}, s.db.QueryRow(`SELECT * FROM pragma_journal_mode, pragma_synchronous`).Scan(&mode, &synchronous)
	})
	if err != nil {
		t.Fatal(err)
	}
	const full = 2
	if mode != "wal" || synchronous != full {
		t.Errorf("journal_mode is %s, and synchronous is %d", mode, synchronous)
	}
}
