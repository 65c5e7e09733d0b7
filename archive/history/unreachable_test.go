package history

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/runtime"
)

// coldKeys leaves 160 records in the bucket, and only the last one in Redis. Each has its own key.
func (s *system) coldKeys() {
	for n := 1; n <= 160; n++ {
		s.redis.Do("XADD", evtlog.StreamName(stream).Key(), id(n).Entry(), "key", fmt.Sprint("k", n), "data", "{}")
	}
	writer := must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: s.local, Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}}))
	check(writer.ArchiveAndTrim(s.ctx))
	check(writer.Close(s.ctx))
	check(s.moveToBucket(evtid.Max))
}

// withoutObject deletes the object that has a record.
func (s *system) withoutObject(n int) archive.Archive {
	check(s.store.Delete(s.ctx, must(s.list(s.ctx, stream, id(n), 1))[0].Name))
	return s.newArchive(s.local)
}

// unavailableAtOpen is an archive that cannot report its floor to [runtime.Runtime.Open].
type unavailableAtOpen struct {
	archive.Archive
	asked atomic.Bool
}

func (a *unavailableAtOpen) Floor(ctx context.Context, name evtlog.StreamName) (archive.Floor, error) {
	if !a.asked.Swap(true) {
		return archive.Floor{}, evtlog.ErrUnavailable
	}
	return a.Archive.Floor(ctx, name)
}

// skipBucketCheck lets streams open although their bucket is wrong, as they do during an outage.
func (s *system) skipBucketCheck() {
	unavailable := &unavailableAtOpen{Archive: archivetest.NewMemory()}
	check(must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: "other/stream", Archive: unavailable, Durability: runtime.Batch(10_000)})).Close(s.ctx))
}

func (s *system) openUnchecked(a archive.Archive) {
	s.skipBucketCheck()
	cfg := runtime.StreamConfig{Name: stream, Archive: a, ExternalArchive: a == nil}
	if a != nil {
		cfg.Durability = runtime.Batch(10_000)
	}
	s.orders = must(s.rt.Open(s.ctx, cfg))
}

// Every way of reading must fail for a record that the process cannot reach. It must not report a
// gap, offer an offset past the record, treat the key as new, or return another archive's record.
func TestUnreachableRecordIsNeverSkipped(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		record int
		open   func(*system) archive.Archive
	}{
		"the first object is absent": {2, func(s *system) archive.Archive { return s.withoutObject(2) }},
		"a middle object is absent":  {75, func(s *system) archive.Archive { return s.withoutObject(75) }},
		"the last object is absent":  {159, func(s *system) archive.Archive { return s.withoutObject(159) }},
		"no bucket":                  {75, func(s *system) archive.Archive { return s.local }},
		"no archive":                 {75, func(*system) archive.Archive { return nil }},
		"an empty prefix": {75, func(s *system) archive.Archive {
			return must(New(s.local, Config{Bucket: strings.Replace(s.s3.URL, "?", "/wrong?", 1), S3: s3.Open}))
		}},
		"another archive's bucket": {75, func(s *system) archive.Archive {
			other := &fixture{t: s.t, ctx: s.ctx, Archive: must(New(archivetest.NewMemory(), Config{Bucket: s.t.TempDir()}))}
			other.add(1, 170)
			check(other.Upload(s.ctx, stream))
			return must(New(s.local, Config{Bucket: other.cfg.Bucket}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSystem(t)
			s.coldKeys()
			s.openUnchecked(c.open(s))
			key, before := fmt.Sprint("k", c.record), id(c.record-1)
			s.unreachableInGo(key, before)
			s.unreachableOverHTTP(key, before)
			if _, err := s.orders.Erase(s.ctx, key); err == nil {
				t.Error("Erase reports success")
			}
			if f := s.floor(); len(f.Lost) > 0 {
				t.Errorf("a gap was stored: %+v", f)
			}
		})
	}
}

func (s *system) unreachableInGo(key string, before evtid.ID) {
	want := func(what string, err error) {
		if !errors.Is(err, evtlog.ErrUnreachable) || errors.Is(err, evtlog.ErrGap) {
			s.t.Errorf("%s: %v; want ErrUnreachable", what, err)
		}
	}
	for _, w := range []evtlog.Window{{}, {After: before}, {Reverse: true}} {
		_, err := all(s.orders.Read(s.ctx, w))
		want(fmt.Sprintf("Read %+v", w), err)
	}
	for _, w := range []evtlog.Window{{}, {Reverse: true}} {
		_, err := all(s.orders.Key(key).Read(s.ctx, w))
		want(fmt.Sprintf("Read of a key %+v", w), err)
	}
	_, err := s.orders.Key(key).Last(s.ctx)
	want("Last", err)
	_, _, err = s.orders.Key(key).AppendAtomic(s.ctx, evtlog.Precondition{IfLast: &evtid.ID{}}, nil)
	want("IfLast", err)
	attempts := 0
	for _, err := range s.orders.Follow(s.ctx, before) {
		want("Follow", err)
		attempts++
		if attempts == 2 {
			break
		}
	}
}

func (s *system) unreachableOverHTTP(key string, before evtid.ID) {
	h := must(httplog.New(s.rt, httplog.Options{Authorize: func(*http.Request, evtlog.StreamName, httplog.Access) error { return nil }}))
	from := "GET offset=" + before.String()
	for _, request := range []string{from, from + "&live=long-poll", from + "&live=sse", "GET key=" + key, "HEAD key=" + key, "POST if-last=-1&key=" + key} {
		method, query, _ := strings.Cut(request, " ")
		ctx, cancel := context.WithCancel(s.ctx)
		r, reply := httptest.NewRequestWithContext(ctx, method, "/"+stream+"?"+query, strings.NewReader("{}")), httptest.NewRecorder()
		r.Header.Set("Content-Type", "application/json")
		h.ServeHTTP(endOnFlush{reply, cancel}, r)
		cancel()
		body := reply.Body.String()
		if reply.Code != http.StatusServiceUnavailable || reply.Header().Get("Stream-Next-Offset") != "" || strings.ContainsAny(body, `/\`) {
			s.t.Errorf("%s: %d %q, next %q; want 503 without an offset or a location", request, reply.Code, body, reply.Header().Get("Stream-Next-Offset"))
		}
	}
}

// endOnFlush ends an event stream once it has begun.
type endOnFlush struct {
	http.ResponseWriter
	end func()
}

func (e endOnFlush) Flush() { e.end() }

func TestLaggingGroupWaitsForCorrectBucket(t *testing.T) {
	s := newSystem(t)
	s.coldKeys()
	other := &fixture{t: t, ctx: s.ctx, Archive: must(New(archivetest.NewMemory(), Config{Bucket: t.TempDir()}))}
	other.add(1, 170)
	check(other.Upload(s.ctx, stream))
	s.openUnchecked(must(New(s.local, Config{Bucket: other.cfg.Bucket})))
	c := must(s.orders.Group("late").Consume(s.ctx, func(_ context.Context, d evtlog.Delivery) error {
		t.Errorf("the group got %v", d.Record)
		return nil
	}, runtime.ConsumerConfig{}))
	s.waitDegraded("catchup", "belongs to a different archive")
	check(c.Stop(s.ctx))
	check(s.orders.Close(s.ctx))
	s.openStream()
	if got := s.consume("late"); len(got) != 160 {
		t.Fatalf("with its own bucket, the group got %d records", len(got))
	}
}

func TestEraseAcceptsAStoredGap(t *testing.T) {
	w := newFixture(t)
	w.add(1, 160)
	check(w.Upload(w.ctx, stream))
	check(w.store.Delete(w.ctx, must(w.list(w.ctx, stream, id(75), 1))[0].Name))
	if _, err := w.Erase(w.ctx, stream, evtid.Max, "k3"); !errors.Is(err, evtlog.ErrUnreachable) {
		t.Fatalf("without an object: %v", err)
	}
	must(w.Restore(w.ctx, stream))
	must(w.Erase(w.ctx, stream, evtid.Max, "k3"))
}
