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
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/runtime"
)

// The stream of the rows that read a long history.
const (
	historyStream = queue + "/history"
	historyEvents = 2_000_000
	manyKeys      = 200_000
	// historyEvery is the time between two events, so that the stream covers almost a day.
	historyEvery = 40 * time.Millisecond
	// probedKeys more keys have recordsOfKey records each, evenly spread over the stream.
	probedKeys   = 5
	recordsOfKey = 100
	// historyBatch is the number of records of one append to the archive.
	historyBatch = 1000
)

// The work of cold-readers. A page has about the size of a reply to a GET.
const (
	coldReaders = 8
	coldEvents  = 32_000
	coldPage    = 500
)

// longHistory is a stream that only an archive file and a bucket have.
type longHistory struct {
	events int
	file   *archivefile.File
	bucket *distantBucket
}

// historyTest measures three rows on one stream, because writing it takes minutes.
func historyTest(ctx context.Context, e *env) ([]Row, error) {
	path := e.path("history.db")
	defer os.Remove(path)
	file, err := archivefile.Open(path)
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
	if err != nil || h.bucket == nil {
		return []Row{inFile}, err
	}
	if err := h.tend(ctx, time.Nanosecond); err != nil {
		return nil, err
	}
	inBucket, err := h.readKeys(ctx, e, "key-history-cold", atMost(1000), h.uncached)
	if err != nil {
		return nil, err
	}
	inBucket.Note += fmt.Sprintf("; %d requests for each key", h.bucket.traffic().requests/probedKeys)
	readers, err := h.readInManyPlaces(ctx, e)
	return []Row{inFile, inBucket, readers}, err
}

// historyID returns the id of event n, from 1.
func historyID(n int) evtid.ID { return recordID(n * int(historyEvery.Milliseconds()) << 22) }

func probedKey(i int) string { return "probed-" + strconv.Itoa(i) }

// key returns the key of event n.
func (h *longHistory) key(n int) string {
	stride := h.events / recordsOfKey
	apart := stride / probedKeys
	if n%stride%apart == 0 {
		return probedKey(n % stride / apart)
	}
	return keyOf(n, manyKeys)
}

// write fills the file, and meanwhile uploads to the bucket. All records stay in the file.
func (h *longHistory) write(ctx context.Context) error {
	const uploads = 10
	written := make(chan struct{}, uploads)
	return allOf(ctx,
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
				if err := h.tend(ctx, forever); err != nil {
					return err
				}
			}
			return nil
		},
	)
}

// append archives the events after the first have, through want.
func (h *longHistory) append(ctx context.Context, have, want int) error {
	last, err := h.file.Watermark(ctx, historyStream)
	for have < want && err == nil {
		records := make([]evtlog.Record, min(historyBatch, want-have))
		for i := range records {
			have++
			records[i] = evtlog.Record{ID: historyID(have), Fields: keyedWebhook(have, h.key(have))}
		}
		last, err = h.file.Append(ctx, historyStream, last, records)
	}
	return err
}

// tend uploads, and drops the records of an age from the file. It does nothing without a bucket.
func (h *longHistory) tend(ctx context.Context, age time.Duration) error {
	if h.bucket == nil {
		return nil
	}
	store, err := history.New(h.file, history.Config{Bucket: h.bucket.directURL(), Local: age})
	if err != nil {
		return err
	}
	return store.Upload(ctx, historyStream)
}

// uncached returns an archive that has nothing of the bucket in its memory.
func (h *longHistory) uncached() (archive.Archive, error) {
	return history.New(h.file, history.Config{Bucket: h.bucket.url()})
}

// withReader calls f with the stream in a new runtime.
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

// readKeys returns a row with the median time of the first read of a key.
func (h *longHistory) readKeys(ctx context.Context, e *env, name string, goal target, open func() (archive.Archive, error)) (Row, error) {
	row := Row{Name: name, Unit: "ms", Note: fmt.Sprintf("%d records among %d", recordsOfKey, h.events)}
	for i := range probedKeys {
		err := withReader(ctx, e, open, func(log *runtime.Stream) error {
			s, err := e.timed(1, func() error {
				n, err := count(ctx, log.Key(probedKey(i)), evtlog.Window{})
				return exactly(n, recordsOfKey, err)
			})
			row.Rounds = append(row.Rounds, s.took.Seconds()*1000)
			return err
		})
		if err != nil {
			return row, fmt.Errorf("%s: %w", name, err)
		}
	}
	row.Product = median(row.Rounds)
	return row.judge(row.Product, goal), nil
}

// readInManyPlaces lets readers page through different parts of the bucket at the same time.
func (h *longHistory) readInManyPlaces(ctx context.Context, e *env) (Row, error) {
	events, windows := e.scale(coldEvents), make([]evtlog.Window, coldReaders)
	for i := range windows {
		from := 1 + i*h.events/coldReaders
		windows[i] = evtlog.Window{After: historyID(from), To: historyID(from + events), Limit: coldPage}
	}
	h.bucket.traffic() // forgets the earlier requests
	err := withReader(ctx, e, h.uncached, func(log *runtime.Stream) error {
		return inParallel(coldReaders, func(i int) error {
			n, err := countInPages(ctx, log, windows[i])
			return exactly(n, events, err)
		})
	})
	t := h.bucket.traffic()
	row := Row{
		Name: "cold-readers", Against: "the objects that they cross", Unit: "MB fetched",
		Product: float64(t.bytes) / 1e6, Limit: float64(t.crossedBytes(windows)) / 1e6,
		Note: fmt.Sprintf("%d readers of %d records each, in pages of %d; %d requests", coldReaders, events, coldPage, t.requests),
	}
	return row.judge(ratio(row.Product, row.Limit), atMost(1.5)), err
}

// countInPages reads a window with one call for each w.Limit records, and returns how many it has.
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

// bucketDelay is the time that each request to a distantBucket waits.
const bucketDelay = 30 * time.Millisecond

// distantBucket is an S3 server in this process, behind a proxy that delays and counts the requests.
type distantBucket struct {
	s3    *s3test.Server
	proxy *httptest.Server

	mu   sync.Mutex
	seen bucketTraffic
}

// bucketTraffic counts the requests to a bucket, and the bytes of the replies with objects.
type bucketTraffic struct {
	requests, bytes int64
	// sizes has the size of each object that was read from, by the id after which it begins.
	sizes map[evtid.ID]int64
}

func startDistantBucket() *distantBucket {
	b := &distantBucket{s3: s3test.Start(), seen: bucketTraffic{sizes: map[evtid.ID]int64{}}}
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

// url returns the bucket behind the proxy, and directURL the same bucket without it.
func (b *distantBucket) url() string {
	bucket, _, _ := strings.Cut(b.s3.URL, "http://")
	return bucket + b.proxy.URL
}

func (b *distantBucket) directURL() string { return b.s3.URL }

func (b *distantBucket) count(reply *http.Response) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seen.requests++
	_, name, _ := strings.Cut(reply.Request.URL.Path, "/"+queue+"/")
	_, after, isObject := segment.ParseName(queue + "/" + name)
	if !isObject || reply.Request.Method != http.MethodGet || reply.StatusCode >= http.StatusMultipleChoices {
		return nil
	}
	size := reply.ContentLength
	b.seen.bytes += size
	if _, whole, isPart := strings.Cut(reply.Header.Get("Content-Range"), "/"); isPart {
		size, err = strconv.ParseInt(whole, 10, 64)
	}
	b.seen.sizes[after] = size
	return err
}

// traffic returns the traffic since its last call.
func (b *distantBucket) traffic() bucketTraffic {
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := b.seen
	b.seen = bucketTraffic{sizes: map[evtid.ID]int64{}}
	return seen
}

// crossedBytes returns the size of the objects with records of the windows. Other objects that were read do not count.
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
