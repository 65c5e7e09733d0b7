package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/runtime"
)

// Parameters of the stream in a longHistory.
const (
	historyStream = queue + "/history"
	historyEvents = 2_000_000
	manyKeys      = 200_000
	// historyInterval is the time between event IDs, chosen so that the stream spans almost a day.
	historyInterval = 40 * time.Millisecond
	// The benchmarks read probedKeys additional keys. Each of these keys has recordsPerProbedKey
	// records, spread evenly over the stream.
	probedKeys          = 5
	recordsPerProbedKey = 100
	// historyBatch is the number of records per append to the archive.
	historyBatch = 1000
)

// Parameters of the row cold-readers. A page of coldPage records is about as large as a response of
// the HTTP API.
const (
	coldReaders = 8
	coldEvents  = 32_000
	coldPage    = 500
)

// longHistory is a large stream that is written directly to an archive file, bypassing Redis, and
// is optionally uploaded to a bucket. Rows with "cold" in their names read from the bucket.
type longHistory struct {
	events int
	file   *archivefile.File
	bucket *distantBucket
}

// runHistory measures the rows key-history, key-history-cold and cold-readers. They share one
// stream, because writing the stream takes minutes.
func runHistory(ctx context.Context, e *env) ([]Row, error) {
	path := e.path("history.db")
	defer os.Remove(path)
	file, err := archivefile.Create(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	h := &longHistory{events: e.scale(historyEvents), file: file}
	if e.wants("key-history-cold") || e.wants("cold-readers") {
		h.bucket = startDistantBucket()
		defer h.bucket.close()
	}
	if err := h.write(ctx); err != nil {
		return nil, err
	}
	inFile, err := h.readKeys(ctx, e, "key-history", atMost(50), func() (archive.Archive, error) { return file, nil })
	if err != nil {
		return []Row{inFile}, err
	}
	if h.bucket == nil {
		return []Row{inFile}, nil
	}
	if err := h.upload(ctx, time.Nanosecond); err != nil {
		return nil, err
	}
	inBucket, err := h.readKeys(ctx, e, "key-history-cold", atMost(1000), h.openUncached)
	if err != nil {
		return nil, err
	}
	inBucket.Note += fmt.Sprintf("; %d requests for each key", h.bucket.takeTraffic().requests/probedKeys)
	readers, err := h.readConcurrently(ctx, e)
	return []Row{inFile, inBucket, readers}, err
}

// historyID returns the ID of event n, counting from 1.
func historyID(n int) evtid.ID { return recordID(n * int(historyInterval.Milliseconds()) << 22) }

func probedKey(i int) string { return "probed-" + strconv.Itoa(i) }

// key returns the key of event n.
func (h *longHistory) key(n int) string {
	stride := h.events / recordsPerProbedKey
	apart := stride / probedKeys
	if n%stride%apart == 0 {
		return probedKey(n % stride / apart)
	}
	return keyOf(n, manyKeys)
}

// write fills the archive file and concurrently uploads it to the bucket. All records also remain
// in the file.
func (h *longHistory) write(ctx context.Context) error {
	const uploads = 10
	written := make(chan struct{}, uploads)
	return runJobs(ctx,
		func(ctx context.Context) error {
			defer close(written)
			for part := range uploads {
				if err := h.append(ctx, part*h.events/uploads, (part+1)*h.events/uploads); err != nil {
					return err
				}
				written <- struct{}{}
			}
			return nil
		},
		func(ctx context.Context) error {
			const forever = 30 * 365 * 24 * time.Hour
			for range written {
				if err := h.upload(ctx, forever); err != nil {
					return err
				}
			}
			return nil
		},
	)
}

// append archives the events have+1 through want.
func (h *longHistory) append(ctx context.Context, have, want int) error {
	last, err := h.file.Watermark(ctx, historyStream)
	if err != nil {
		return err
	}
	for have < want {
		records := make([]evtlog.Record, min(historyBatch, want-have))
		for i := range records {
			have++
			records[i] = evtlog.Record{ID: historyID(have), Fields: keyedWebhook(have, h.key(have))}
		}
		last, err = h.file.Append(ctx, historyStream, last, records)
		if err != nil {
			return err
		}
	}
	return nil
}

// upload copies new records to the bucket, and drops records older than age from the file. It does
// nothing if there is no bucket.
func (h *longHistory) upload(ctx context.Context, age time.Duration) error {
	if h.bucket == nil {
		return nil
	}
	store, err := history.New(h.file, history.Config{Bucket: h.bucket.directURL(), S3: s3.Open, Local: age})
	if err != nil {
		return err
	}
	return store.Upload(ctx, historyStream)
}

// openUncached opens the file and the bucket as an archive with an empty cache.
func (h *longHistory) openUncached() (archive.Archive, error) {
	return history.New(h.file, history.Config{Bucket: h.bucket.url(), S3: s3.Open})
}

// withReader opens the history stream read-only in a new runtime, and passes the stream to f.
func withReader(ctx context.Context, e *env, open func() (archive.Archive, error), f func(*runtime.Stream) error) error {
	store, err := open()
	if err != nil {
		return err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: historyStream, Archive: store, ReadOnly: true}}})
	if err != nil {
		return err
	}
	return errors.Join(f(log), rt.Stop(context.WithoutCancel(ctx)))
}

// readKeys reads each probed key in a new runtime, and returns a row with the median duration.
func (h *longHistory) readKeys(ctx context.Context, e *env, name string, goal target, open func() (archive.Archive, error)) (Row, error) {
	row := Row{Name: name, Unit: "ms", Note: fmt.Sprintf("%d records among %d", recordsPerProbedKey, h.events)}
	for i := range probedKeys {
		err := withReader(ctx, e, open, func(log *runtime.Stream) error {
			s, err := e.measure(1, func() error {
				n, err := countWindow(ctx, log.Key(probedKey(i)), evtlog.Window{})
				return checkCount(n, recordsPerProbedKey, err)
			})
			row.Rounds = append(row.Rounds, s.elapsed.Seconds()*1000)
			return err
		})
		if err != nil {
			return row, fmt.Errorf("%s: %w", name, err)
		}
	}
	row.Product = median(row.Rounds)
	return row.withResult(row.Product, goal), nil
}

// readConcurrently runs several readers that page through different parts of the bucket. The row
// compares the bytes that they fetch with the size of the objects that contain their records.
func (h *longHistory) readConcurrently(ctx context.Context, e *env) (Row, error) {
	events, windows := e.scale(coldEvents), make([]evtlog.Window, coldReaders)
	for i := range windows {
		from := 1 + i*h.events/coldReaders
		windows[i] = evtlog.Window{After: historyID(from), To: historyID(from + events), Limit: coldPage}
	}
	h.bucket.takeTraffic() // reset the counters
	err := withReader(ctx, e, h.openUncached, func(log *runtime.Stream) error {
		return inParallel(coldReaders, func(i int) error {
			n, err := countInPages(ctx, log, windows[i])
			return checkCount(n, events, err)
		})
	})
	t := h.bucket.takeTraffic()
	row := Row{
		Name: "cold-readers", Against: "the objects that they cross", Unit: "MB fetched",
		Product: float64(t.bytes) / 1e6, Limit: float64(t.crossedBytes(windows)) / 1e6,
		Note: fmt.Sprintf("%d readers of %d records each, in pages of %d; %d requests", coldReaders, events, coldPage, t.requests),
	}
	return row.withResult(ratio(row.Product, row.Limit), atMost(1.5)), err
}

// countInPages reads w in pages of w.Limit records, and returns the total number of records.
func countInPages(ctx context.Context, log *runtime.Stream, w evtlog.Window) (n int, err error) {
	for w.After.Less(w.To) {
		before := n
		for r, err := range log.Read(ctx, w) {
			if err != nil {
				return n, err
			}
			w.After = r.ID
			n++
		}
		if n == before {
			break
		}
	}
	return n, nil
}

// bucketDelay is the simulated network latency of each request to a distantBucket.
const bucketDelay = 30 * time.Millisecond

// distantBucket is an S3 server in this process, behind a proxy that delays and counts the requests.
type distantBucket struct {
	s3    *s3test.Server
	proxy *httptest.Server

	mu       sync.Mutex
	counters bucketTraffic
}

// bucketTraffic counts all requests to a bucket, and the bytes downloaded from its Parquet objects.
type bucketTraffic struct {
	requests, bytes int64
	// sizes stores the full size of each object that was read, keyed by the ID that precedes the
	// object's first record.
	sizes map[evtid.ID]int64
}

func startDistantBucket() *distantBucket {
	b := &distantBucket{s3: s3test.Start(), counters: bucketTraffic{sizes: map[evtid.ID]int64{}}}
	_, address, _ := strings.Cut(b.s3.URL, "http://")
	b.proxy = httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			time.Sleep(bucketDelay)
			r.Out.URL.Scheme, r.Out.URL.Host = "http", address
		},
		ModifyResponse: b.count,
	})
	return b
}

func (b *distantBucket) close() {
	b.proxy.Close()
	b.s3.Close()
}

// url returns the bucket's URL through the proxy. directURL bypasses the proxy.
func (b *distantBucket) url() string {
	bucket, _, _ := strings.Cut(b.s3.URL, "http://")
	return bucket + b.proxy.URL
}

func (b *distantBucket) directURL() string { return b.s3.URL }

func (b *distantBucket) count(reply *http.Response) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counters.requests++
	_, name, _ := strings.Cut(reply.Request.URL.Path, "/"+queue+"/")
	_, after, isObject := segment.ParseName(queue + "/" + name)
	if !isObject || reply.Request.Method != http.MethodGet || reply.StatusCode >= http.StatusMultipleChoices {
		return nil
	}
	size := reply.ContentLength
	b.counters.bytes += size
	if _, whole, isPart := strings.Cut(reply.Header.Get("Content-Range"), "/"); isPart {
		size, err = strconv.ParseInt(whole, 10, 64)
	}
	b.counters.sizes[after] = size
	return err
}

// takeTraffic returns the traffic counters and resets them.
func (b *distantBucket) takeTraffic() bucketTraffic {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := b.counters
	b.counters = bucketTraffic{sizes: map[evtid.ID]int64{}}
	return seen
}

// crossedBytes returns the total size of the objects that overlap at least one of the windows.
func (t bucketTraffic) crossedBytes(windows []evtlog.Window) (bytes int64) {
	end := evtid.Max
	for _, after := range slices.Backward(slices.SortedFunc(maps.Keys(t.sizes), evtid.ID.Compare)) {
		if slices.ContainsFunc(windows, func(w evtlog.Window) bool { return after.Less(w.To) && w.After.Less(end) }) {
			bytes += t.sizes[after]
		}
		end = after
	}
	return bytes
}
