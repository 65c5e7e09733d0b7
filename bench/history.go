package main

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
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

// longHistory is a large stream that is written directly to an archive file, bypassing Redis, and
// is optionally uploaded to a bucket.
type longHistory struct {
	events int
	file   *archivefile.File
	bucket *distantBucket
}

// runHistory measures the rows key-history and key-history-cold. They share one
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
	if e.wants("key-history-cold") {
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
	inBucket.Note += fmt.Sprintf("; %d requests for each key", h.bucket.requests.Load()/probedKeys)
	return []Row{inFile, inBucket}, nil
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

// bucketDelay is the simulated network latency of each request to a distantBucket.
const bucketDelay = 30 * time.Millisecond

// distantBucket is an S3 server in this process, behind a proxy that delays and counts the requests.
type distantBucket struct {
	s3       *s3test.Server
	proxy    *httptest.Server
	requests atomic.Int64
}

func startDistantBucket() *distantBucket {
	b := &distantBucket{s3: s3test.Start()}
	_, address, _ := strings.Cut(b.s3.URL, "http://")
	b.proxy = httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			b.requests.Add(1)
			time.Sleep(bucketDelay)
			r.Out.URL.Scheme, r.Out.URL.Host = "http", address
		},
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
