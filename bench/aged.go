package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// Parameters of the row entity-aged.
const (
	agedStream           = queue + "/accounts"
	agedAccounts         = 10_000
	agedEventsPerAccount = 30
	agedLoadsPerRound    = 300
)

// purchased is the event of entity-aged. Its order is not decoded, which would hide the cost of reading.
type purchased struct {
	Order json.RawMessage `json:"order"`
}

var purchaseTypes = evtlog.Types[any]{"purchased": purchased{}}

// runAged measures the row entity-aged on two copies of a data directory. One has its records in the
// archive file, and the other only in Parquet files. It compares CPU time, because a read from the
// bucket uses several cores.
func runAged(ctx context.Context, e *env) ([]Row, error) {
	recent, aged := e.path("recent"), e.path("aged")
	defer os.RemoveAll(recent)
	defer os.RemoveAll(aged)
	if err := withAccounts(ctx, recent, func(log *runtime.Stream) error { return appendPurchases(ctx, log, e.scale(agedAccounts)) }); err != nil {
		return nil, err
	}
	// Without this upload, the runtime would upload during the measurement.
	if err := uploadAccounts(ctx, recent, 24*time.Hour); err != nil {
		return nil, err
	}
	if err := os.CopyFS(aged, os.DirFS(recent)); err != nil {
		return nil, err
	}
	if err := uploadAccounts(ctx, aged, time.Nanosecond); err != nil {
		return nil, err
	}
	row, err := comparison{
		name: "entity-aged", against: "the same events in the archive", unit: "ms of CPU time", target: atMost(4),
		limit: measureFirstLoads(recent), product: measureFirstLoads(aged),
		metric: func(s sample) float64 { return s.perRecord(s.clientCPU.Seconds() * 1000) },
	}.run(ctx, e)
	return []Row{row}, err
}

// withAccounts starts a runtime on a data directory, and passes agedStream to f.
func withAccounts(ctx context.Context, dir string, f func(*runtime.Stream) error) (err error) {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx))) }()
	// The records stand for old ones, so a restart must not scan them for idempotency keys.
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: agedStream, IdempotencyWindow: time.Second})
	if err != nil {
		return err
	}
	return f(log)
}

// appendPurchases gives each account one event in turn, so that an account's events are far apart.
func appendPurchases(ctx context.Context, log *runtime.Stream, accounts int) error {
	for turn := range agedEventsPerAccount {
		batch := make([][]evtlog.Field, accounts)
		for i := range batch {
			event := `{"order":` + orderJSON(turn*accounts+i) + "}"
			batch[i] = []evtlog.Field{evtlog.F(evtlog.KeyField, keyOf(i, accounts)), evtlog.F(evtlog.TypeField, "purchased"), evtlog.F(evtlog.DataField, event)}
		}
		if _, err := log.AppendBatch(ctx, batch...); err != nil {
			return err
		}
	}
	return nil
}

// uploadAccounts uploads agedStream, and drops the records that are older than age from the archive file.
func uploadAccounts(ctx context.Context, dir string, age time.Duration) error {
	d, err := datadir.Open(ctx, datadir.Dir(dir), datadir.Options{Purpose: datadir.Command, History: history.Config{Local: age}})
	if err != nil {
		return err
	}
	return errors.Join(d.Archive().Upload(ctx, agedStream), d.Close())
}

// measureFirstLoads loads accounts after a restart. No account is loaded twice, so none has a snapshot.
func measureFirstLoads(dir string) measurement {
	loaded := 0
	return func(ctx context.Context, e *env) (measured sample, err error) {
		err = withAccounts(ctx, dir, func(log *runtime.Stream) error {
			accounts, err := entity.Start(ctx, log, entity.Config[int, any]{
				Apply: func(events *int, _ any) { *events++ }, Types: purchaseTypes,
			})
			if err != nil {
				return err
			}
			measured, err = e.measureCalls(e.scale(agedLoadsPerRound), 1, func() error {
				loaded++
				// This order differs from that of the appends, so that consecutive loads share no block.
				key := keyOf(loaded*3571, e.scale(agedAccounts))
				events, _, err := accounts.State(ctx, key)
				return checkCount(events, agedEventsPerAccount, err)
			})
			return err
		})
		measured.note = fmt.Sprintf("%d events among %d", agedEventsPerAccount, agedEventsPerAccount*e.scale(agedAccounts))
		return measured, err
	}
}
