package main

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"

	_ "modernc.org/sqlite" // SQLite without cgo
)

// The id orders the log. The unique index finds a key's events and rejects a stale version.
const sqliteSchema = `CREATE TABLE events (id INTEGER PRIMARY KEY, key TEXT, version INTEGER, data BLOB, UNIQUE (key, version))`

// sqliteSettings sync every commit, and provide a cache of 64 MiB, which fits the whole database.
const sqliteSettings = "?_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)&_pragma=cache_size(-65536)"

// sqliteCommands measures commands with one transaction each.
func sqliteCommands(ctx context.Context, j job) (Result, error) {
	return withSQLite(j, func(store sqliteStore) (Result, error) { return measureCommands(ctx, j, store) })
}

// sqliteBatchedCommands measures commands that share a transaction when they are concurrent.
func sqliteBatchedCommands(ctx context.Context, j job) (Result, error) {
	return withSQLite(j, func(store sqliteStore) (Result, error) {
		batching := batchingStore{store, make(chan insertion, j.callers)}
		defer close(batching.queue)
		go batching.write()
		return measureCommands(ctx, j, batching)
	})
}

func withSQLite(j job, measure func(sqliteStore) (Result, error)) (Result, error) {
	db, err := sql.Open("sqlite", filepath.Join(j.dir, "events.db")+sqliteSettings)
	if err != nil {
		return Result{}, err
	}
	defer db.Close()
	// SQLite allows one writer. Waiting for the connection is faster than polling for the lock.
	db.SetMaxOpenConns(1)
	if _, err := db.Exec(sqliteSchema); err != nil {
		return Result{}, err
	}
	insert, err := db.Prepare(`INSERT INTO events (key, version, data) VALUES (?, ?, ?)`)
	if err != nil {
		return Result{}, err
	}
	defer insert.Close()
	return measure(sqliteStore{db, insert})
}

// sqliteStore stores each event as a row. A key's version is its number of events.
type sqliteStore struct {
	db     *sql.DB
	insert *sql.Stmt
}

// appendIf does not pass the context on, because watching it would slow the driver down.
func (s sqliteStore) appendIf(ctx context.Context, key string, version uint64, event []byte) (uint64, error) {
	_, err := s.insert.Exec(key, version+1, event)
	return version + 1, errors.Join(err, ctx.Err())
}

func (s sqliteStore) count(ctx context.Context) (n int, err error) {
	err = s.db.QueryRowContext(ctx, `SELECT count(*) FROM events`).Scan(&n)
	return n, err
}

// batchingStore adds group commit to a sqliteStore. Each caller still waits for the sync.
type batchingStore struct {
	sqliteStore
	queue chan insertion
}

type insertion struct {
	key     string
	version uint64
	event   []byte
	done    chan error
}

func (s batchingStore) appendIf(ctx context.Context, key string, version uint64, event []byte) (uint64, error) {
	done := make(chan error, 1)
	s.queue <- insertion{key, version + 1, event, done}
	err := <-done
	return version + 1, errors.Join(err, ctx.Err())
}

// write commits the queued insertions until the queue is closed.
func (s batchingStore) write() {
	for first := range s.queue {
		batch, err := s.commitFrom(first)
		for _, row := range batch {
			row.done <- err
		}
	}
}

// commitFrom inserts first, continues until the queue is empty, and commits. It returns the
// insertions that it has taken, even after an error.
func (s batchingStore) commitFrom(first insertion) ([]insertion, error) {
	batch := []insertion{first}
	tx, err := s.db.Begin()
	if err != nil {
		return batch, err
	}
	insert := tx.Stmt(s.insert)
	for {
		row := batch[len(batch)-1]
		if _, err := insert.Exec(row.key, row.version, row.event); err != nil {
			return batch, errors.Join(err, tx.Rollback())
		}
		if len(s.queue) == 0 {
			return batch, tx.Commit()
		}
		next := <-s.queue
		batch = append(batch, next)
	}
}
