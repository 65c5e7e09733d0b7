package transfers

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// jobEnv holds the job of a worker as JSON.
const jobEnv = "EVTLOG_CHAOS_TRANSFERS"

// Each worker has several clients, each of which orders a transfer once per orderInterval.
const (
	clients       = 2
	orderInterval = 50 * time.Millisecond
)

// keyLength is the length of the random key of a transfer.
const keyLength = 16

// job configures a worker.
type job struct {
	// Dir is the data directory. If it is empty, the worker uses Redis, Nodes and Bucket.
	Dir           string
	Redis, Bucket string
	Nodes         []string
	Commit        bool
	// Receipts is the file to which workers with Commit append the keys of acknowledged transfers.
	Receipts string
	// Listen is the address at which the worker serves the runner's requests.
	Listen string
	// Release is zero, except in a simulated year.
	Release release
	// NoBooking keeps the worker of a simulated year from starting its consumer.
	NoBooking bool
}

// worker runs the bank and its clients.
type worker struct {
	job
	rt    *runtime.Runtime
	bank  *bank
	nodes stallingArchive

	closing atomic.Bool
	clients sync.WaitGroup
}

// RunWorker runs a worker until its process is killed. It returns only after a failure.
func RunWorker() error {
	ctx := context.Background()
	w := &worker{}
	if err := json.Unmarshal([]byte(os.Getenv(jobEnv)), &w.job); err != nil {
		return err
	}
	if w.Release != 0 {
		return runYearWorker(ctx, w.job)
	}
	if err := w.open(ctx); err != nil {
		return err
	}
	receipts, err := os.OpenFile(w.Receipts, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	for range clients {
		w.clients.Go(func() { w.orderUntilClosing(ctx, receipts) })
	}
	return http.ListenAndServe(w.Listen, w)
}

func (w *worker) open(ctx context.Context) (err error) {
	w.rt, err = w.startRuntime(ctx)
	if err != nil {
		return err
	}
	for _, name := range []evtlog.StreamName{eastBranch, westBranch, transferStream} {
		if _, err := w.rt.Open(ctx, runtime.StreamConfig{Name: name, Durability: w.durability(), Retention: evtlog.KeepLast(500)}); err != nil {
			return err
		}
	}
	w.bank, err = startBank(ctx, w.rt)
	return err
}

func (j job) durability() runtime.Durability {
	switch {
	case j.Commit:
		return runtime.Commit
	case j.Dir != "":
		return runtime.Batch(20)
	}
	return runtime.Batch(10_000) // archives once a second
}

func (w *worker) startRuntime(ctx context.Context) (_ *runtime.Runtime, err error) {
	if w.Dir != "" {
		return embedded.Start(ctx, w.Dir, runtime.Config{})
	}
	w.nodes.Archive, err = client.New(client.Config{Cluster: "chaos", Addresses: w.Nodes})
	if err != nil {
		return nil, err
	}
	tiered, err := history.New(&w.nodes, history.Config{Bucket: w.Bucket, UploadEvery: 2 * time.Second, Local: 10 * time.Second})
	if err != nil {
		return nil, err
	}
	return runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: w.Redis}, Archive: tiered})
}

func (w *worker) orderUntilClosing(ctx context.Context, receipts *os.File) {
	for tick := time.Tick(orderInterval); !w.closing.Load(); <-tick {
		key := rand.Text()[:keyLength]
		err := w.bank.order(ctx, key)
		if err == nil && w.Commit {
			_, err = fmt.Fprintln(receipts, key)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "order failed:", err)
		}
	}
}

// request is the URL path of an action that the runner asks a worker to perform.
type request string

const (
	getLedger    request = "/ledger"
	getBalances  request = "/balances"
	rewindGroup  request = "/rewind"
	drainGroup   request = "/drain"
	stallCauses  request = "/stall-causes"
	stallEffects request = "/stall-effects"
	endStall     request = "/end-stall"
	logStacks    request = "/log-stacks"
	stopOrdering request = "/stop-ordering"
)

// ServeHTTP performs a request, and responds with its result as JSON.
func (w *worker) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	result, err := w.perform(r.Context(), request(r.URL.Path))
	respond(out, result, err)
}

func respond(out http.ResponseWriter, result any, err error) {
	if err != nil {
		http.Error(out, err.Error(), http.StatusInternalServerError)
		return
	}
	_ = json.NewEncoder(out).Encode(result) // the runner reports an incomplete response
}

func (w *worker) perform(ctx context.Context, r request) (any, error) {
	stream := w.rt.Stream(transferStream)
	switch r {
	case getLedger:
		return readLedger(ctx, stream.Admin().Archive())
	case getBalances:
		return w.balances(ctx)
	case rewindGroup:
		return w.bank.booking.Group().Seek(ctx, evtlog.ID{})
	case drainGroup:
		return nil, w.bank.booking.Drain(ctx)
	case stallCauses:
		w.nodes.stall(transferStream)
	case stallEffects:
		w.nodes.stall(branches...)
	case endStall:
		w.nodes.resume()
	case logStacks:
		return nil, pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
	case stopOrdering:
		return nil, w.stopOrdering(ctx, stream)
	}
	return nil, nil
}

// stopOrdering stops the clients, and waits until their orders are archived.
func (w *worker) stopOrdering(ctx context.Context, stream *runtime.Stream) error {
	w.closing.Store(true)
	w.clients.Wait()
	last, err := stream.Last(ctx)
	if err != nil {
		return err
	}
	return stream.WaitArchived(ctx, last)
}

func (w *worker) balances(ctx context.Context) (balances map[string]int, err error) {
	balances = map[string]int{}
	for _, a := range accounts {
		balances[a.Key], _, err = w.bank.branches[a.Branch].State(ctx, a.Key)
		if err != nil {
			return nil, err
		}
	}
	return balances, nil
}
