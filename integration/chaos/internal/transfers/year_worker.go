package transfers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"runtime/pprof"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/testing/sharedclock"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// yearWorker runs one release of the bank with evtlog's default settings. The runner is its only client.
type yearWorker struct {
	job
	clock    *testclock.Clock
	rt       *runtime.Runtime
	wallets  map[evtlog.StreamName]*entity.Entities[wallet, any]
	payments *entity.Entities[payment, payment]
	booking  *runtime.Group
}

func runYearWorker(ctx context.Context, j job) error {
	ctx, err := sharedclock.Join(ctx)
	if err != nil {
		return err
	}
	w := &yearWorker{job: j, clock: testclock.From(ctx), wallets: map[evtlog.StreamName]*entity.Entities[wallet, any]{}}
	w.rt, err = w.startRuntime(ctx)
	if err != nil {
		return err
	}
	if err := w.startBank(ctx); err != nil {
		return err
	}
	return http.ListenAndServe(w.Listen, w)
}

func (w *yearWorker) startRuntime(ctx context.Context) (*runtime.Runtime, error) {
	if w.Dir != "" {
		return embedded.Start(ctx, w.Dir, runtime.Config{})
	}
	nodes, err := client.New(client.Config{Cluster: "chaos", Addresses: w.Nodes})
	if err != nil {
		return nil, err
	}
	tiered, err := history.New(nodes, history.Config{Bucket: w.Bucket})
	if err != nil {
		return nil, err
	}
	return runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: w.Redis}, Archive: tiered})
}

func (w *yearWorker) startBank(ctx context.Context) error {
	for _, name := range branches {
		stream, err := w.rt.Open(ctx, runtime.StreamConfig{Name: name})
		if err != nil {
			return err
		}
		w.wallets[name], err = entity.Start(ctx, stream, w.Release.walletConfig())
		if err != nil {
			return err
		}
	}
	stream, err := w.rt.Open(ctx, runtime.StreamConfig{Name: transferStream})
	if err != nil {
		return err
	}
	w.payments, err = entity.Start(ctx, stream, w.Release.paymentConfig())
	if err != nil {
		return err
	}
	w.booking = stream.Group("booking")
	if w.NoBooking {
		return nil
	}
	// A jump of the clock ends all leases, so a worker without its own name could take the other worker's name.
	_, port, _ := net.SplitHostPort(w.Listen)
	_, err = w.booking.Consume(ctx, evtlog.Typed(w.book), runtime.ConsumerConfig{Name: "worker-" + port})
	return err
}

// book applies the two effects of a released payment.
func (w *yearWorker) book(ctx context.Context, d evtlog.Delivery, p payment) error {
	if p.Stage != released {
		return nil
	}
	debit, credit := p.postings(d.Key())
	if err := w.post(ctx, d, "debit", debit); err != nil {
		return err
	}
	if p.isBlocked(w.rt.Now()) {
		return evtlog.Dead("the credit is blocked")
	}
	return w.post(ctx, d, "credit", credit)
}

func (w *yearWorker) post(ctx context.Context, d evtlog.Delivery, effect string, p posting) error {
	_, err := w.wallets[p.Account.Branch].DoFor(ctx, p.Account.Key, d, effect, func(wallet) ([]any, error) { return []any{p}, nil })
	return err
}

// The requests that only a yearWorker serves.
const (
	syncClock      request = "/sync-clock"
	upload         request = "/upload"
	runCommand     request = "/command"
	getPayments    request = "/payments"
	getContents    request = "/contents"
	getAllocated   request = "/allocated"
	getHeap        request = "/heap"
	retryDead      request = "/retry-dead"
	eraseAccount   request = "/erase"
	appendDirectly request = "/append"
	forceAppend    request = "/force-append"
	stopRuntime    request = "/stop"
)

// arguments contains the arguments of any request.
type arguments struct {
	Command  command
	Account  account
	Accounts []account
}

// ServeHTTP performs a request, and responds with its result as JSON.
func (w *yearWorker) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	var args arguments
	if err := json.NewDecoder(r.Body).Decode(&args); err != nil {
		respond(out, nil, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	result, err := w.perform(ctx, request(r.URL.Path), args)
	respond(out, result, err)
}

func (w *yearWorker) perform(ctx context.Context, r request, args arguments) (any, error) {
	switch r {
	case syncClock:
		return nil, sharedclock.Sync(ctx, w.clock)
	case upload:
		return nil, w.upload(ctx)
	case runCommand:
		return w.run(ctx, args.Command)
	case drainGroup:
		return nil, w.rt.Drain(ctx)
	case getPayments:
		return w.readPayments(ctx)
	case getBalances:
		return w.states(ctx, args.Accounts)
	case getContents:
		return w.readContents(ctx)
	case getAllocated:
		return allocatedBytes(), nil
	case getHeap:
		return liveHeapBytes(), nil
	case rewindGroup:
		return w.booking.Seek(ctx, evtlog.ID{})
	case retryDead:
		return w.booking.RetryAll(ctx)
	case eraseAccount:
		return w.rt.Stream(args.Account.Branch).Erase(ctx, args.Account.Key)
	case appendDirectly:
		return w.appendDirectly(ctx, args.Account)
	case forceAppend:
		return w.appendDirectly(runtime.ForceAppend(ctx), args.Account)
	case stopRuntime:
		return nil, w.rt.Stop(ctx)
	case logStacks:
		return nil, pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
	}
	return nil, fmt.Errorf("the request %s is unknown", r)
}

// upload does the work of the history actors, whose interval passes in real time.
func (w *yearWorker) upload(ctx context.Context) (err error) {
	ctx = tier.WithNow(ctx, w.rt.Now())
	for _, s := range w.rt.Streams() {
		bucket := s.Admin().Archive().(tier.BucketArchive)
		name := s.Name()
		if name == transferStream { // Drain uploads the stream itself, before it removes keys
			name = s.Dead().Name()
		}
		err = errors.Join(err, bucket.Upload(ctx, name))
	}
	return err
}

// command either orders a payment, whose key is the request ID, or deposits money.
type command struct {
	Request string
	Order   *payment
	Account account
	Euros   int
}

// answer is the result of a command.
type answer struct {
	ID                evtlog.ID
	Events            string
	Duplicate, Erased bool
}

// run runs a command. The bank has no deduplication of its own, so every duplicate reaches the log.
func (w *yearWorker) run(ctx context.Context, c command) (answer, error) {
	if c.Order != nil {
		return doOnce(ctx, w.payments, c.Request, c.Request, *c.Order)
	}
	return doOnce(ctx, w.wallets[c.Account.Branch], c.Account.Key, c.Request, w.Release.deposit(c.Euros))
}

func doOnce[S, E any](ctx context.Context, entities *entity.Entities[S, E], key, requestID string, event E) (answer, error) {
	result, err := entities.DoOnce(ctx, key, requestID, func(S) ([]E, error) { return []E{event}, nil })
	if errors.Is(err, evtlog.ErrErased) {
		return answer{Erased: true}, nil
	}
	return answer{ID: result.ID, Events: fmt.Sprintf("%+v", result.Events), Duplicate: result.Duplicate}, err
}

// appendDirectly appends a record that bypasses an account's entity.
func (w *yearWorker) appendDirectly(ctx context.Context, a account) (rejected bool, err error) {
	_, err = w.rt.Stream(a.Branch).Key(a.Key).Append(ctx, evtlog.F(evtlog.DataField, mistake))
	if errors.Is(err, evtlog.ErrEntityStream) {
		return true, nil
	}
	return false, err
}

func (w *yearWorker) states(ctx context.Context, accounts []account) (states map[string]wallet, err error) {
	states = map[string]wallet{}
	for _, a := range accounts {
		states[a.Key], _, err = w.wallets[a.Branch].State(ctx, a.Key)
		if err != nil {
			return nil, err
		}
	}
	return states, nil
}

// readPayments calls no entity, because a call would fire a deadline that the scheduler has lost.
func (w *yearWorker) readPayments(ctx context.Context) (map[string][]payment, error) {
	events := map[string][]payment{}
	add := func(key string, p payment) { events[key] = append(events[key], p) }
	return events, readEvents(ctx, w.rt.Stream(transferStream).Admin().Archive(), transferStream, add)
}

// contents describes all streams of the bank.
type contents struct {
	// Records counts the records of each key.
	Records map[string]int
	// Listed contains the keys that the streams list.
	Listed []string
}

func (w *yearWorker) readContents(ctx context.Context) (contents, error) {
	c := contents{Records: map[string]int{}}
	for _, s := range w.rt.Streams() {
		for r, err := range s.Read(ctx, evtlog.Window{}) {
			if err != nil {
				return c, err
			}
			c.Records[r.Key()]++
		}
		for key, err := range s.Keys(ctx, "", "") {
			if err != nil {
				return c, err
			}
			c.Listed = append(c.Listed, key)
		}
	}
	return c, nil
}
