package keys_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// process is a runtime that serves the stream through the HTTP API and the console.
type process struct {
	*runtime.Stream
	t            *testing.T
	rt           *runtime.Runtime
	url, console string
}

func serve(t *testing.T, url string, cfg runtime.StreamConfig) process {
	t.Helper()
	rt := start(t, url)
	cfg.Name = name
	s, err := rt.Open(wait.Context(t), cfg)
	check(t, err)
	api, err := httplog.New(rt, httplog.Options{Authorize: httplog.Public, LongPollTimeout: 10 * time.Millisecond})
	check(t, err)
	pages, err := console.New(rt, console.Options{})
	check(t, err)
	listen := func(h http.Handler) string {
		server := httptest.NewServer(h)
		t.Cleanup(server.Close)
		return server.URL
	}
	return process{Stream: s, t: t, rt: rt, url: listen(api) + "/" + string(name), console: listen(pages)}
}

func withBucket(t *testing.T) archive.Archive {
	t.Helper()
	store, err := history.New(archivetest.NewMemory(), history.Config{Bucket: t.TempDir()})
	check(t, err)
	return store
}

func (p process) request(method, url string, head http.Header) *http.Response {
	p.t.Helper()
	body := ""
	if method == http.MethodPost {
		body = "1"
	}
	r, err := http.NewRequestWithContext(wait.Context(p.t), method, url, strings.NewReader(body))
	check(p.t, err)
	r.Header, r.Close = head, true
	reply, err := http.DefaultClient.Do(r)
	check(p.t, err)
	return reply
}

// head returns the status and the headers of a reply.
func (p process) head(method, url string, head http.Header) (int, http.Header) {
	reply := p.request(method, url, head)
	defer reply.Body.Close()
	return reply.StatusCode, reply.Header
}

func (p process) get(url string) string {
	p.t.Helper()
	reply := p.request(http.MethodGet, url, nil)
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	check(p.t, err)
	return string(body)
}

// events reads server-sent events up to and including the first line that contains last.
func (p process) events(url, last string) string {
	p.t.Helper()
	reply := p.request(http.MethodGet, url, nil)
	defer reply.Body.Close()
	return strings.Join(linesThrough(p.t, bufio.NewReader(reply.Body), last), "")
}

func linesThrough(t *testing.T, r *bufio.Reader, last string) (lines []string) {
	t.Helper()
	for {
		line, err := r.ReadString('\n')
		check(t, err)
		lines = append(lines, line)
		if strings.Contains(line, last) {
			return lines
		}
	}
}

// printed formats the values of seq, up to and including the first value for which ends returns
// true. If ends is nil, it formats all values.
func printed[T any](t *testing.T, seq iter.Seq2[T, error], ends func(T) bool) (text string) {
	t.Helper()
	for value, err := range seq {
		check(t, err)
		text += fmt.Sprint(value)
		if ends != nil && ends(value) {
			break
		}
	}
	return text
}

func upToDate(page runtime.Page) bool { return page.UpToDate }

func put(t *testing.T, s *runtime.Stream, key string) evtlog.ID {
	t.Helper()
	id, err := s.Key(key).Append(wait.Context(t), event...)
	check(t, err)
	return id
}

// follow starts a follower that runs until the test ends. The returned function advances the
// follower to an ID, after which the process buffers the new records in memory.
func (p process) follow() (reached func(evtlog.ID)) {
	next, stop := iter.Pull2(p.Follow(wait.Context(p.t), none))
	p.t.Cleanup(stop)
	return func(id evtlog.ID) {
		p.t.Helper()
		for rec, _, ok := next(); rec.ID != id; rec, _, ok = next() {
			if !ok {
				p.t.Fatalf("the follower has not got %s", id)
			}
		}
	}
}

// buffer starts a follower, and returns once the process reads each new record into memory.
func (p process) buffer(srv *redistest.Server, writer *runtime.Stream) (reached func(evtlog.ID), last evtlog.ID) {
	reached = p.follow()
	before := idleLiveReaders(srv)
	last = put(p.t, writer, "bob")
	reached(last)
	wait.For(p.t, "the live reader", func() bool { return idleLiveReaders(srv) > before })
	return reached, last
}

// idleLiveReaders counts the live readers that have buffered every record, and are waiting for the next.
func idleLiveReaders(srv *redistest.Server) (n int) {
	for client := range strings.Lines(srv.Do("CLIENT", "LIST")) {
		if strings.Contains(client, "watcher") && strings.Contains(client, "flags=b") {
			n++
		}
	}
	return n
}

// readMethods returns a function for every API that can read the records in (after, last]. Each
// function returns its result as text. ID must identify a record of the key "ada".
func (p process) readMethods(after, id, last evtlog.ID) map[string]func() string {
	t, ctx, ada := p.t, wait.Context(p.t), p.Key("ada")
	from, query := p.url+"?offset="+after.String(), "?stream="+string(name)
	return map[string]func() string{
		"Read":     func() string { return printed(t, p.Read(ctx, evtlog.Window{}), nil) },
		"reverse":  func() string { return printed(t, p.Read(ctx, evtlog.Window{Reverse: true}), nil) },
		"by key":   func() string { return printed(t, ada.Read(ctx, evtlog.Window{}), nil) },
		"Last":     func() string { return fmt.Sprint(ada.Last(ctx)) },
		"ReadPage": func() string { return fmt.Sprint(runtime.ReadPage(ctx, p, after)) },
		"Follow": func() string {
			return printed(t, p.Follow(ctx, after), func(r evtlog.Record) bool { return r.ID == last })
		},
		"FollowPages":        func() string { return printed(t, runtime.FollowPages(ctx, p, after), upToDate) },
		"FollowPages by key": func() string { return printed(t, runtime.FollowPages(ctx, ada, after), upToDate) },
		"DeadLetters":        func() string { return printed(t, p.Admin().DeadLetters(ctx), nil) },
		"the dead stream":    func() string { return printed(t, runtime.FollowPages(ctx, p.Dead(), none), upToDate) },
		"GET":                func() string { return p.get(from) },
		"HEAD":               func() string { return fmt.Sprint(p.head(http.MethodHead, p.url+"?key=ada", nil)) },
		"long-poll":          func() string { return p.get(from + "&live=long-poll") },
		"long-poll by key":   func() string { return p.get(from + "&live=long-poll&key=ada") },
		"SSE":                func() string { return p.events(from+"&live=sse", "upToDate") },
		"console, live":      func() string { return p.events(p.console+"/live"+query, `"newest":`) },
		"console, records":   func() string { return p.get(p.console + "/records" + query) },
		"console, letters":   func() string { return p.get(p.console + "/dead" + query + "&group=failing") },
		"console, record": func() string {
			return strings.TrimPrefix(p.get(p.console+"/record"+query+"&id="+id.String()), "record "+id.String()+" not found")
		},
	}
}

// consume drains a group and returns the delivered IDs as text. It dead-letters the records of
// "ada".
func (p process) consume(group string) (got string) {
	ctx := wait.Context(p.t)
	consumer, err := p.Group(group).Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
		got += d.ID.String()
		if d.Key() == "ada" {
			return errors.New("no")
		}
		return nil
	}, runtime.ConsumerConfig{MaxDeliveries: 1, Ordered: true})
	check(p.t, err)
	check(p.t, consumer.Drain(ctx))
	check(p.t, consumer.Stop(ctx))
	return got
}

func TestNoWayOfReadingReturnsAnErasedRecord(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), withBucket(t)
	here := serve(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
	there := serve(t, srv.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true})
	reachedHere, _ := here.buffer(srv, here.Stream)
	reachedThere, after := there.buffer(srv, here.Stream)
	before, id, last := put(t, here.Stream, "bob"), put(t, here.Stream, "ada"), put(t, here.Stream, "bob")
	reachedHere(last)
	reachedThere(last)
	has := func(read func() string) bool { return strings.Contains(read(), id.String()) }

	here.consume("failing")
	here.consume("retrying")
	for letter, err := range here.Group("retrying").DeadLetters(ctx) {
		check(t, err)
		check(t, here.Group("retrying").Retry(ctx, letter))
	}
	var pages []*bufio.Reader
	for _, p := range []process{here, there} {
		page := p.request(http.MethodGet, p.console+"/live?stream="+string(name), nil)
		defer page.Body.Close()
		pages = append(pages, bufio.NewReader(page.Body))
		linesThrough(t, pages[len(pages)-1], id.String())
		for way, read := range p.readMethods(after, id, last) {
			wait.For(t, way+" returns the record", func() bool { return has(read) })
		}
	}
	_, cached := here.head(http.MethodGet, here.url, nil)
	slow, stop := iter.Pull2(here.Follow(ctx, after))
	defer stop()
	if rec, err, _ := slow(); rec.ID != before {
		t.Fatalf("the slow follower got %v, %v", rec, err)
	}

	_, err := here.Erase(ctx, "ada")
	check(t, err)

	if rec, err, _ := slow(); rec.ID != last {
		t.Errorf("the slow follower got %v, %v, want %s", rec, err, last)
	}
	for way, read := range here.readMethods(after, id, last) {
		if has(read) {
			t.Errorf("%s returns the erased record", way)
		}
	}
	if status, _ := here.head(http.MethodGet, here.url, http.Header{"If-None-Match": {cached.Get("ETag")}}); status != http.StatusOK {
		t.Errorf("a client that has the old page gets %d", status)
	}
	for _, group := range []string{"new", "retrying"} {
		if strings.Contains(here.consume(group), id.String()) {
			t.Errorf("the group %s gets the erased record", group)
		}
	}
	for way, read := range there.readMethods(after, id, last) {
		wait.For(t, way+" in another process loses the record", func() bool { return !has(read) })
	}
	for _, page := range pages { // console pages that stayed open must remove the erased row
		linesThrough(t, page, fmt.Sprintf(`"kept":["%s","%s"`, last, before))
	}
}

func TestFollowersDoNotReturnExpiredRecords(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	p := serve(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	reached, after := p.buffer(srv, p.Stream)
	reached(put(t, p.Stream, "ada"))
	cfg := runtime.StreamConfig{Name: name, Archive: store, Durability: runtime.Batch(10_000), Expire: time.Second}
	check(t, fixture.ConfirmExpire(ctx, srv.URL(), cfg))
	open(t, srv.URL(), cfg)
	wait.For(t, "a follower gets a gap", func() bool {
		for _, err := range runtime.FollowPages(ctx, p, after) {
			return errors.Is(err, evtlog.ErrGap)
		}
		return false
	})
}

func TestFollowersDoNotReturnTheRecordsOfADeletedStream(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	p := serve(t, srv.URL(), runtime.StreamConfig{})
	reached, after := p.buffer(srv, p.Stream)
	reached(put(t, p.Stream, "ada"))
	check(t, p.Delete(ctx))
	again, err := p.rt.Open(ctx, runtime.StreamConfig{Name: name})
	check(t, err)
	for page, err := range runtime.FollowPages(ctx, again, after) {
		if len(page.Records) > 0 {
			t.Errorf("got %v, %v", page, err)
		}
		break
	}
}

// Nothing archives after the loss, so Redis stays behind the archive.
func TestLiveReadsReturnArchivedRecordsThatRedisHasLost(t *testing.T) {
	t.Parallel()
	for loss, snapshot := range map[string]bool{"an old snapshot": true, "an empty Redis": false} {
		t.Run(loss, func(t *testing.T) {
			t.Parallel()
			ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
			writer := open(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
			p := serve(t, srv.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true})
			reached, first := p.buffer(srv, writer)
			if snapshot {
				srv.Do("SAVE")
			}
			want := add(t, writer, 3)
			reached(want[2])
			check(t, writer.Close(ctx))
			srv.Kill()
			srv.Restart()
			waitForLiveReader(t, srv)

			followed := func(s *runtime.Stream, after evtlog.ID) (ids []evtlog.ID) {
				for page, err := range runtime.FollowPages(ctx, s, after) {
					if errors.Is(err, evtlog.ErrUnavailable) {
						continue // a connection to the old server
					}
					check(t, err)
					for _, r := range page.Records {
						ids = append(ids, r.ID)
					}
					if page.UpToDate {
						break
					}
				}
				return ids
			}
			verify := func() {
				t.Helper()
				if got := followed(p.Stream, none); !slices.Equal(got, append([]evtlog.ID{first}, want...)) {
					t.Errorf("from the beginning: got %v, want %s and %v", got, first, want)
				}
				if got := followed(p.Stream, first); !slices.Equal(got, want) {
					t.Errorf("after the first record: got %v, want %v", got, want)
				}
				if end, err := p.Admin().End(ctx); end != want[len(want)-1] {
					t.Errorf("the end is %s, %v", end, err)
				}
			}
			verify()
			want = append(want, add(t, open(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true}), 1)...)
			reached(want[3])
			verify()
		})
	}
}

func TestHeadReturnsTheIDForIfLastAfterAnErasure(t *testing.T) {
	t.Parallel()
	p := serve(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Commit})
	for _, keys := range [][]string{{"ada"}, {"bob", "ada"}} {
		for _, key := range keys {
			put(t, p.Stream, key)
		}
		_, err := p.Erase(wait.Context(t), "ada")
		check(t, err)
		_, head := p.head(http.MethodHead, p.url, nil)
		if status, _ := p.head(http.MethodPost, p.url+"?if-last="+head.Get("Stream-Next-Offset"), nil); status != http.StatusNoContent {
			t.Errorf("after %v the append gets %d", keys, status)
		}
	}
}

// Records are read from the archive before the erasure, but are written to the catch-up stream
// after it.
func TestLaggingGroupDoesNotGetARecordThatWasErasedDuringItsFill(t *testing.T) {
	t.Parallel()
	ctx, store := wait.Context(t), &pausedRead{Archive: withBucket(t), reached: make(chan struct{}), resume: make(chan struct{})}
	url := redistest.Start(t).URL()
	p := serve(t, url, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}})
	p.consume("late")
	id := put(t, p.Stream, "ada")
	store.after.Store(&id)
	put(t, p.Stream, "bob")
	check(t, p.ArchiveAndTrim(ctx))
	wait.Receive(t, "the read for the catch-up stream", store.reached)
	_, err := open(t, url, runtime.StreamConfig{Archive: store.Archive, ReadOnly: true}).Erase(ctx, "ada")
	close(store.resume)
	check(t, err)
	if strings.Contains(p.consume("late"), id.String()) {
		t.Error("the group gets the erased record")
	}
}

// pausedRead is an archive that blocks once, when a read from the start of the stream has fetched
// the record whose ID is in after. It closes reached and waits for resume.
type pausedRead struct {
	archive.Archive
	after           atomic.Pointer[evtlog.ID]
	once            sync.Once
	reached, resume chan struct{}
}

func (p *pausedRead) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for rec, err := range p.Archive.Read(ctx, stream, r) {
			if id := p.after.Load(); id != nil && rec.ID == *id && r.After.IsZero() {
				p.once.Do(func() {
					close(p.reached)
					<-p.resume
				})
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

// The retry fails after the erasure, and must not store the record as a new dead letter.
func TestEraseReachesARunningRetryOfTheRecord(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx, p := wait.Context(t), serve(t, url, runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Commit})
		p.consume("g")
		put(t, p.Stream, "ada")
		p.consume("g")
		for letter, err := range p.Admin().DeadLetters(ctx) {
			check(t, err)
			check(t, p.Group("g").Retry(ctx, letter))
		}
		running, fail := make(chan struct{}, 1), make(chan struct{})
		consumer, err := p.Group("g").Consume(ctx, func(context.Context, evtlog.Delivery) error {
			running <- struct{}{}
			<-fail
			return errors.New("no")
		}, runtime.ConsumerConfig{MaxDeliveries: 1, Ordered: true, MinIdle: time.Hour})
		check(t, err)
		wait.Receive(t, "the retry", running)
		_, err = p.Erase(ctx, "ada")
		close(fail)
		check(t, err)
		check(t, consumer.Stop(ctx))
		if letters := printed(t, p.Admin().DeadLetters(ctx), nil); letters != "" {
			t.Errorf("left: %s", letters)
		}
	})
}

func TestRetryOfAnAppendThatAnotherClientTrimmedIsAnError(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	p := serve(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}})
	without := open(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true})
	once := func(s *runtime.Stream, request string) (evtlog.ID, error) {
		id, _, err := s.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: request}, []evtlog.Field{evtlog.F("data", "1")})
		return id, err
	}
	kept, err := once(p.Stream, "kept")
	check(t, err)
	check(t, p.ArchiveAndTrim(ctx))
	store.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeWatermark {
			return errors.New("the archive is unavailable")
		}
		return nil
	})
	wait.For(t, "the archiver fails", func() bool { return p.ArchiveAndTrim(ctx) != nil })
	lost, err := once(p.Stream, "lost")
	check(t, err)
	if id, err := once(p.Stream, "lost"); id != lost || err != nil {
		t.Errorf("while Redis has the record: %s, %v", id, err)
	}
	srv.Do("XTRIM", name.Key(), "MAXLEN", "0")
	_, err = once(without, "lost")
	wantError(t, err, evtlog.ErrNotArchived)
	store.SetHook(nil)
	check(t, p.WaitArchived(ctx, put(t, p.Stream, "bob")))
	wantError(t, p.WaitArchived(ctx, lost), evtlog.ErrNotArchived)

	_, err = once(p.Stream, "lost")
	wantError(t, err, evtlog.ErrNotArchived)
	if status, _ := p.head(http.MethodPost, p.url+"?key=ada", http.Header{"Idempotency-Key": {"lost"}}); status != http.StatusConflict {
		t.Errorf("over HTTP the retry gets %d", status)
	}
	for _, s := range []*runtime.Stream{p.Stream, without} {
		if id, err := once(s, "kept"); id != kept || err != nil {
			t.Errorf("the retry of an archived append: %s, %v", id, err)
		}
	}
	check(t, store.Drop(ctx, name, archive.Floor{Deleted: kept}))
	if id, err := once(p.Stream, "kept"); id != kept || err != nil {
		t.Errorf("the retry of an expired append: %s, %v", id, err)
	}
}

func TestRetryOfAnAppendToADeletedKeyOfRedisIsAnError(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	s, precondition := open(t, srv.URL(), runtime.StreamConfig{}), evtlog.Precondition{IdempotencyKey: "request"}
	first, _, err := s.AppendAtomic(ctx, precondition, event)
	check(t, err)
	srv.Do("XTRIM", name.Key(), "MAXLEN", "0")
	if id, _, err := s.AppendAtomic(ctx, precondition, event); id != first || err != nil {
		t.Errorf("after a trim, which may be retention: %s, %v", id, err)
	}
	srv.Do("DEL", name.Key())
	_, _, err = s.AppendAtomic(ctx, precondition, event)
	wantError(t, err, evtlog.ErrNotArchived)
}

// slowByKey is an archive that calls during before each read by key, so that a test can simulate
// events that happen during a slow read.
type slowByKey struct {
	archive.Archive
	during func(archive.Range)
}

func (s *slowByKey) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	if r.Key != "" {
		s.during(r)
	}
	return s.Archive.Read(ctx, stream, r)
}

// coldKey returns a key whose last record was trimmed from Redis. overtake appends unrelated
// records and trims all earlier ones.
func coldKey(t *testing.T, store *slowByKey) (key *runtime.Key, last evtlog.ID, overtake func()) {
	s := open(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}})
	overtake = func() {
		add(t, s, 3)
		check(t, s.ArchiveAndTrim(wait.Context(t)))
	}
	last = put(t, s, "ada")
	overtake()
	return s.Key("ada"), last, overtake
}

func TestIfLastReadsOldRecordsOnlyOnce(t *testing.T) {
	t.Parallel()
	store := &slowByKey{Archive: archivetest.NewMemory()}
	key, last, overtake := coldKey(t, store)
	var meanwhile func()
	store.during = func(r archive.Range) {
		if r.After.IsZero() {
			meanwhile()
		}
	}
	meanwhile = overtake
	last = appendAfter(t, key, last)

	overtake()
	var newer evtlog.ID
	meanwhile = func() {
		newer = add(t, key, 1)[0]
		overtake()
		meanwhile = overtake
	}
	_, _, err := key.AppendAtomic(wait.Context(t), evtlog.Precondition{IfLast: &last}, event)
	if c, ok := errors.AsType[*evtlog.ConflictError](err); !ok || c.Last != newer {
		t.Errorf("got %v, want a conflict with %s", err, newer)
	}
}

func TestIfLastEndsIfTrimsOvertakeEveryRead(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	store := &slowByKey{Archive: archivetest.NewMemory()}
	key, last, overtake := coldKey(t, store)
	store.during = func(archive.Range) { overtake() }
	_, _, err := key.AppendAtomic(wait.Context(t), evtlog.Precondition{IfLast: &last}, event)
	if !errors.Is(err, evtlog.ErrUnavailable) || !strings.Contains(err.Error(), "raise the retention") {
		t.Errorf("got %v", err)
	}
}

// manualFollower is a follower that advances only when the test asks for a record.
type manualFollower struct {
	t    *testing.T
	pull func() (evtlog.Record, error, bool)
}

func startFollowing(t *testing.T, s runtime.Log) manualFollower {
	pull, stop := iter.Pull2(s.Follow(wait.Context(t), none))
	t.Cleanup(stop)
	return manualFollower{t: t, pull: pull}
}

// want fails unless ID is the next record. It allows only the errors of a broken connection.
func (f manualFollower) want(id evtlog.ID) {
	f.t.Helper()
	rec, err, _ := f.pull()
	for errors.Is(err, evtlog.ErrUnavailable) {
		rec, err, _ = f.pull()
	}
	if rec.ID != id {
		f.t.Fatalf("the follower got %q, %v, want %s", rec.ID, err, id)
	}
}

func waitForLiveReader(t *testing.T, srv *redistest.Server) {
	t.Helper()
	wait.For(t, "the live reader", func() bool { return idleLiveReaders(srv) > 0 })
}

// restartWithoutLoss saves and restarts Redis, and waits until a live reader has reconnected.
func restartWithoutLoss(t *testing.T, srv *redistest.Server) {
	t.Helper()
	srv.Do("SAVE")
	srv.Kill()
	srv.Restart()
	waitForLiveReader(t, srv)
}

func TestProcessWithoutTheArchiveDoesNotReadPastWhatRedisHasLost(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	cfg := runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)}
	writer := open(t, srv.URL(), cfg)
	kept := put(t, writer, "ada")
	check(t, writer.ArchiveAndTrim(ctx))
	srv.Do("SAVE")
	lost := put(t, writer, "ada")
	check(t, writer.Close(ctx))
	srv.Kill()
	srv.Restart()

	blind := open(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true})
	_, _, err := blind.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IfLast: &kept}, event)
	wantError(t, err, evtlog.ErrRecovering)
	writer = open(t, srv.URL(), cfg)
	check(t, writer.ArchiveAndTrim(ctx))
	newest := put(t, writer, "bob")

	_, err = runtime.ReadPage(ctx, blind, kept)
	wantError(t, err, evtlog.ErrUnreachable)
	_, err = blind.Key("ada").Last(ctx)
	wantError(t, err, evtlog.ErrUnreachable)
	_, _, err = blind.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IfLast: &kept}, event)
	wantError(t, err, evtlog.ErrUnreachable)
	next, stop := iter.Pull2(runtime.FollowPages(ctx, blind, kept))
	defer stop()
	_, err, _ = next()
	wantError(t, err, evtlog.ErrUnreachable)
	if got := read(t, blind, evtlog.Window{After: lost}); !slices.Equal(got, []evtlog.ID{newest}) {
		t.Errorf("above the lost record: %v", got)
	}
}

func TestFollowerDoesNotTakeAnErasureForALoss(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), withBucket(t)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	f := startFollowing(t, s)
	f.want(put(t, s, "bob"))
	f.want(put(t, s, "ada"))
	_, err := s.Erase(wait.Context(t), "ada")
	check(t, err)
	restartWithoutLoss(t, srv)
	f.want(put(t, open(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}), "bob"))
}

// The records of other keys leave Redis after the follower's process has seen them.
func TestFollowerOfAKeyDoesNotNeedTheRecordsOfOtherKeys(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	cfg := runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)}
	writer := open(t, srv.URL(), cfg)
	put(t, writer, "bob")
	check(t, writer.ArchiveAndTrim(ctx)) // begins the first epoch, which would otherwise reset the buffer later
	p := serve(t, srv.URL(), runtime.StreamConfig{ReadOnly: true, ExternalArchive: true})
	p.buffer(srv, writer)
	f := startFollowing(t, p.Key("ada"))
	f.want(put(t, writer, "ada"))
	add(t, writer, 5)
	waitForLiveReader(t, srv)
	check(t, writer.Close(ctx))
	cfg.Retention = evtlog.Keep{Last: 1, Exact: true}
	writer = open(t, srv.URL(), cfg)
	check(t, writer.ArchiveAndTrim(ctx))
	restartWithoutLoss(t, srv)
	f.want(put(t, open(t, srv.URL(), cfg), "ada"))
}

// A read needs the archive after a restart of Redis, but not after a new connection.
func TestNewConnectionIsNotTakenForARestart(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx := wait.Context(t)
		addr, _, _ := strings.Cut(strings.TrimPrefix(url, "redis://"), "/")
		proxy := faultproxy.Start(t, addr)
		store := &countingWatermarks{Archive: archivetest.NewMemory()}
		writer := open(t, url, runtime.StreamConfig{Archive: store.Archive, Durability: runtime.Batch(10_000)})
		put(t, writer, "ada")
		check(t, writer.Close(ctx))
		s := open(t, proxy.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true})
		_, err := s.Admin().End(ctx)
		check(t, err)
		before := store.calls.Load()
		proxy.CutAll()
		wait.For(t, "a new connection", func() bool {
			_, err := s.Admin().End(ctx)
			return err == nil
		})
		if store.calls.Load() != before {
			t.Error("the archive was asked again")
		}
	})
}

type countingWatermarks struct {
	archive.Archive
	calls atomic.Int64
}

func (c *countingWatermarks) Watermark(ctx context.Context, stream evtlog.StreamName) (evtlog.ID, error) {
	c.calls.Add(1)
	return c.Archive.Watermark(ctx, stream)
}

// beforeErase calls a function before the archive erases its records.
type beforeErase struct {
	*history.Archive
	call func()
}

func (a *beforeErase) Erase(ctx context.Context, stream evtlog.StreamName, through evtlog.ID, keys ...string) (int, error) {
	if !stream.IsDead() {
		a.call()
	}
	return a.Archive.Erase(ctx, stream, through, keys...)
}

// All tiers must agree on which records the erasure covers.
func TestARecordThatFollowsTheTombstoneIsKept(t *testing.T) {
	t.Parallel()
	ctx, store := wait.Context(t), &beforeErase{Archive: withBucket(t).(*history.Archive)}
	p := serve(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
	put(t, p.Stream, "ada")
	store.call = func() { put(t, p.Stream, "ada") }
	n, err := p.Erase(ctx, "ada")
	check(t, err)
	last, err := p.Key("ada").Last(ctx)
	if n != 1 || err != nil || last.IsZero() {
		t.Errorf("%d records are erased, and the last one of the key is %q, %v; want 1 and the new record", n, last, err)
	}
}
