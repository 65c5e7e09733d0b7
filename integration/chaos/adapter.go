package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/http/httpclient"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// The adapter files contain all calls to evtlog's Go API. Apart from that API, the test depends
// only on the names below.

const (
	streamName      = evtlog.StreamName("chaos/log")
	keyPrefix       = "emq:{chaos}:stream:"
	streamKey       = keyPrefix + "log"
	publishedSuffix = ":archived" // the watermark, as foreign readers see it
	reservedPrefix  = "evtlog_"   // of the fields that the tiers store, and readers do not show
	clusterID       = "chaos"
)

type id = evtid.ID

// lastID is the upper bound of an unbounded window.
var lastID = evtid.Max

// nameOf returns the full name of a stream, given its short name in the history.
func nameOf(stream string) evtlog.StreamName {
	return evtlog.StreamName("chaos/" + cmp.Or(stream, "log"))
}
func keyOf(stream string) string { return keyPrefix + cmp.Or(stream, "log") }

// errPoison makes the consumer dead-letter a record immediately.
var errPoison = evtlog.Dead("this record cannot be handled")

func later(a, b id) id { return evtid.Later(a, b) }

// parseID parses either a Redis entry ID or a record ID.
func parseID(text string) (id, error) {
	if strings.Contains(text, "-") {
		return evtid.ParseEntry(text)
	}
	return evtid.Parse(text)
}

// bounds converts a time range to the ID range (after, last].
func bounds(from, to time.Time) (after, last id) {
	after, _ = evtid.Make(from.UnixMilli(), 0, 0)
	last, _ = evtid.Make(to.UnixMilli(), evtid.MaxNode, evtid.MaxSeq)
	return after.Prev(), last
}

// system is a running evtlog in a worker process.
type system struct {
	rt  *runtime.Runtime
	log *runtime.Stream
	// local is the archive without the bucket, and store is the archive with the bucket.
	local, store archive.Archive
	// slow lies between store and local.
	slow slowArchive
	// accounts are the entities, if the job has them.
	accounts *entity.Entities[account, posting]
	// http is the address at which this process serves its streams, if it has the archive.
	http string
}

// openArchive opens "file:PATH" or the nodes "HOST:PORT,HOST:PORT". "" is none.
func openArchive(where string) (archive.Archive, io.Closer, error) {
	filestore.SetGCAge(gcAge)
	if path, isFile := strings.CutPrefix(where, "file:"); isFile {
		s, err := archivefile.Open(path)
		if errors.Is(err, fs.ErrNotExist) {
			s, err = archivefile.Create(path)
		}
		for try := 1; try < 10 && errors.Is(err, archive.ErrLocked); try++ { // a killed process may still have it
			s, err = archivefile.Open(path)
		}
		return s, s, err
	}
	if where == "" {
		return nil, io.NopCloser(nil), nil
	}
	c, err := client.New(client.Config{Addresses: strings.Split(where, ","), Cluster: clusterID})
	return c, c, err
}

// openSystem starts the runtime that a job describes. In a directory plan, the directory's archive replaces local.
func openSystem(ctx context.Context, j job, local archive.Archive, handle handler, observe func(entry)) (s *system, err error) {
	s = &system{http: j.HTTP, local: local, slow: slowArchive{observe: observe}}
	cfg := runtime.Config{Redis: runtime.Redis{CommandTimeout: 2 * time.Second}, Observer: func(e notice.Notice) { observe(eventEntry(e)) }}
	if j.Dir == "" {
		cfg.Redis.URL = j.Redis
		s.rt, err = runtime.Start(ctx, cfg)
	} else {
		receive := func(file *archivefile.File) { s.local = file } // directoryEdits has the caller
		s.rt, err = embedded.Start(context.WithValue(ctx, (*archivefile.File)(nil), receive), j.Dir, cfg)
	}
	if err != nil {
		return nil, err
	}
	err = s.openStreams(ctx, j, handle)
	if err == nil && j.hasEntities() {
		err = s.startAccounts(ctx, observe)
	}
	if err != nil {
		return nil, errors.Join(err, s.rt.Stop(context.WithoutCancel(ctx)))
	}
	s.log = s.stream(j.Stream)
	return s, nil
}

// openStreams opens the streams of a job, and starts its consumers.
func (s *system) openStreams(ctx context.Context, j job, handle handler) (err error) {
	var cfg fixture.Process
	var store archive.Archive
	if s.local != nil {
		s.slow.Archive = s.local
		store = &s.slow
	}
	if bugEnabled("early-mark") && store != nil {
		store = &earlyArchive{Archive: store}
	}
	for _, stream := range j.streams() {
		if store != nil {
			s.store, err = withBucket(store, j.Bucket, stream)
			if err != nil {
				return err
			}
		}
		cfg.Streams = append(cfg.Streams, streamConfig(j, stream, s.store))
	}
	for _, group := range j.Groups {
		cfg.Consumers = append(cfg.Consumers, consumer(j.Stream, group, handle))
	}
	if j.consumesLog() {
		cfg.Consumers = append(cfg.Consumers, consumer(keyedStream, orderedGroup, handle), consumer(briefStream, "a", handle), consumer(ledgerStream, delayedGroup, handle))
	}
	if j.consumesLog() || j.Erase {
		cfg.Consumers = append(cfg.Consumers, consumer(keyedStream, pausedGroup, handle))
	}
	if j.Dir != "" { // no other process can provide the second member of each group
		cfg.Consumers = slices.Repeat(cfg.Consumers, 2)
	}
	return cfg.Open(ctx, s.rt)
}

// archiveOfDirectory returns the job.Archive of a data directory.
func archiveOfDirectory(dir string) string { return "file:" + datadir.Dir(dir).Archive() }

func (s *system) stream(name string) *runtime.Stream { return s.rt.Stream(nameOf(name)) }

func streamConfig(j job, stream string, store archive.Archive) runtime.StreamConfig {
	cfg := runtime.StreamConfig{Name: nameOf(stream), Archive: store, ReadOnly: j.Writers == 0}
	cfg.ExternalArchive = store == nil && stream != plainStream
	if (stream == keyedStream || stream == ledgerStream) && j.Writers > 0 {
		cfg.IdempotencyWindow = 2 * time.Hour // by the clock of Redis, which jumps by an hour
	}
	if j.Keep > 0 {
		cfg.Retention = evtlog.KeepLast(j.keep(stream))
	}
	if j.ArchiveBatch > 0 && stream == briefStream {
		cfg.Expire = expiry
	}
	if j.Dir != "" && stream == "" { // the in-process Redis has to apply its own limit
		cfg.Retention = evtlog.KeepLast(1_000_000)
	}
	switch {
	case j.Commit: // the default
	case j.Dir != "", j.ArchiveBatch > 0 && stream != privateStream:
		cfg.Durability = runtime.Batch(j.ArchiveBatch)
	case store != nil && !cfg.ReadOnly:
		cfg.Durability = runtime.Batch(10_000) // archives once a second
	}
	return cfg
}

func consumer(stream, group string, handle handler) fixture.Consumer {
	cfg := runtime.ConsumerConfig{
		Ordered: group == orderedGroup, Workers: 4, FetchSize: batch, MinIdle: 2 * time.Second,
		RetryMin: 50 * time.Millisecond, RetryMax: time.Second, MaxDeliveries: -1,
	}
	if bugEnabled("stale-hold") {
		// Each renewal discards the records that Redis has lost, so the frequent renewals of a short
		// MinIdle would mask a bug that users with the default MinIdle would see.
		cfg.MinIdle = 0
	}
	if group == newGroup {
		cfg.Start = evtlog.FromNew
	}
	if group == delayedGroup {
		cfg.Delay = groupDelay
	}
	return fixture.Consumer{Stream: nameOf(stream), Group: group, ConsumerConfig: cfg, Handler: func(ctx context.Context, d evtlog.Delivery) error {
		return handle(ctx, stream, d.Group, toRecord(d.Record), d.Attempts)
	}}
}

// streamOf is the inverse of nameOf.
func streamOf(name evtlog.StreamName) string {
	if name == streamName {
		return ""
	}
	return strings.TrimPrefix(string(name), "chaos/")
}

// eventEntry converts a notice to a history entry. Notices that no rule needs are stored as text.
func eventEntry(e notice.Notice) entry {
	switch e := e.(type) {
	case notice.Lost:
		return entry{What: lost, Stream: streamOf(e.Stream), Group: e.Group, After: e.After, To: e.To, Uncertain: e.Uncertain, Text: e.Reason}
	case notice.Recovered:
		return entry{What: recovered, Stream: streamOf(e.Stream), Began: now() - e.Took.Microseconds(), To: e.Watermark, Diverged: e.Diverged, Count: e.Undone}
	case notice.Archived:
		return entry{What: archivedBatch, Stream: streamOf(e.Stream), After: e.After, To: e.To}
	case notice.Trimmed:
		return entry{What: trims, Stream: streamOf(e.Stream), To: e.Through, Count: int(e.Removed)}
	case notice.GroupStartedAtEnd:
		return entry{What: startedAtEnd, Group: e.Group, To: e.After}
	}
	return entry{What: noted, Text: fmt.Sprintf("%T%+v", e, e)}
}

// toRecord converts a record for the history. The expected fields can be derived from its body, so
// toRecord also detects altered fields.
func toRecord(r evtlog.Record) record {
	if r.Type() != "" {
		return postingRecord(r)
	}
	body, _ := r.Get("body")
	seen := record{ID: r.ID, Body: body, Key: r.Key()}
	others := slices.DeleteFunc(slices.Clone(r.Fields), func(f evtlog.Field) bool { return f.Name == "key" })
	if !slices.Equal(others, fieldsOf(body)) {
		seen.Altered = fmt.Sprintf("%.40q", r.Fields)
	}
	return seen
}

// fromTier is toRecord for a record as a tier stores it, which may have reserved fields.
func fromTier(r evtlog.Record) record {
	r.Fields = slices.DeleteFunc(slices.Clone(r.Fields), func(f evtlog.Field) bool { return strings.HasPrefix(f.Name, reservedPrefix) })
	return toRecord(r)
}

// fromRedis is fromTier for the names and values of an entry in Redis.
func fromRedis(at id, pairs []string) record {
	r := evtlog.Record{ID: at}
	for pair := range slices.Chunk(pairs, 2) {
		if pair[0] != "id" {
			r.Fields = append(r.Fields, evtlog.F(pair[0], pair[1]))
		}
	}
	return fromTier(r)
}

func fieldsOf(body string) []evtlog.Field {
	pad := strings.Repeat(body, int(crc32.ChecksumIEEE([]byte(body))%10))
	if strings.HasSuffix(body, largeSuffix) {
		pad = strings.Repeat(body, 2000)
	}
	if strings.Contains(body, privateStream) {
		pad = secretOf(body)
	}
	return []evtlog.Field{evtlog.F("body", body), evtlog.F("pad", pad)}
}

// replyOf returns the outcome of an append from its error.
func replyOf(err error, at id) (string, id) {
	var open *evtlog.UncertainError
	switch {
	case err == nil:
		return ok, at
	case errors.As(err, &open):
		return uncertain, open.ID
	}
	return rejected, at
}

// logOf returns the records of a key, or the whole stream if key is "".
func (s *system) logOf(stream, key string) runtime.Log {
	if key == "" {
		return s.stream(stream)
	}
	return s.stream(stream).Key(key)
}

func (s *system) append(ctx context.Context, stream, key, body string) (string, id, error) {
	at, err := s.logOf(stream, key).Append(ctx, fieldsOf(body)...)
	reply, at := replyOf(err, at)
	return reply, at, err
}

// appendAll appends several records with one call and yields a reply for each.
func (s *system) appendAll(ctx context.Context, bodies []string, replied func(body, reply string, at id, err error)) {
	records := make([][]evtlog.Field, len(bodies))
	for i, body := range bodies {
		records[i] = fieldsOf(body)
	}
	receipts, err := s.log.AppendBatch(ctx, records...)
	for i, body := range bodies {
		if len(receipts) == 0 {
			replied(body, rejected, id{}, err)
			continue
		}
		reply, at := replyOf(receipts[i].Err, receipts[i].ID)
		replied(body, reply, at, receipts[i].Err)
	}
}

// resolve returns the outcome of an uncertain append.
func (s *system) resolve(ctx context.Context, stream string, at id) (string, error) {
	err := s.stream(stream).Resolve(ctx, at)
	reply, _ := replyOf(err, at)
	return reply, err
}

// follow yields records after an ID, and errors in between.
func (s *system) follow(ctx context.Context, stream string, after id) iter.Seq2[record, error] {
	return func(yield func(record, error) bool) {
		for rec, err := range s.stream(stream).Follow(ctx, after) {
			if !yield(toRecord(rec), err) {
				return
			}
		}
	}
}

// serve serves the streams over HTTP, until the process ends.
func (s *system) serve() error {
	handler, err := httplog.New(s.rt, httplog.Options{Authorize: httplog.Public, Logger: slog.Default()})
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", s.http)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	return nil
}

// overHTTP returns a stream of the worker at an address, or one key of it.
func overHTTP(address, stream, key string) (*httpclient.Stream, error) {
	c, err := httpclient.New("http://"+address, "")
	if err != nil {
		return nil, err
	}
	return c.Stream(nameOf(stream), key), nil
}

// followOverHTTP yields the main stream from its beginning by long-polls, and errors in between.
func followOverHTTP(ctx context.Context, address string) iter.Seq2[record, error] {
	return func(yield func(record, error) bool) {
		remote, err := overHTTP(address, "", "")
		if err != nil {
			yield(record{}, err)
			return
		}
		for page, err := range remote.FollowPages(ctx, id{}) {
			if err != nil && !yield(record{}, err) {
				return
			}
			for _, r := range page.Records {
				if !yield(toRecord(r), nil) {
					return
				}
			}
			pause(ctx, 50*time.Millisecond) // one request per record would overload the machine
		}
	}
}

// read performs the read that e describes, using the method e.Way. It returns the oldest record
// first.
func (s *system) read(ctx context.Context, e entry) ([]record, error) {
	window := evtlog.Window{After: e.After, Reverse: e.Way == byReverse}
	if e.To != lastID {
		window.To = e.To
	}
	switch e.Way {
	case byGet, byLongPoll:
		return s.readOverHTTP(ctx, e, window)
	case byFollow:
		return firstPage(runtime.FollowPages(ctx, s.stream(e.Stream), e.After))
	}
	records, err := gather(s.logOf(e.Stream, e.Key).Read(ctx, window), toRecord)
	if window.Reverse {
		slices.Reverse(records)
	}
	return records, err
}

func (s *system) readOverHTTP(ctx context.Context, e entry, window evtlog.Window) ([]record, error) {
	remote, err := overHTTP(s.http, e.Stream, e.Key)
	if err != nil {
		return nil, err
	}
	if e.Way == byLongPoll {
		return firstPage(remote.FollowPages(ctx, e.After))
	}
	return gather(remote.Read(ctx, window), toRecord)
}

// gapEnd returns the end of the gap that an error names, or the zero id.
func gapEnd(err error) id {
	if gap, is := errors.AsType[*evtlog.GapError](err); is {
		return gap.To
	}
	return id{}
}

// firstPage returns the first page that has records, or none if the pages end before it.
func firstPage(pages iter.Seq2[runtime.Page, error]) (records []record, err error) {
	for page, err := range pages {
		for _, r := range page.Records {
			records = append(records, toRecord(r))
		}
		if err != nil {
			return records, err
		}
		if len(records) > 0 {
			return records, nil
		}
	}
	return nil, nil
}

// archived returns all records of the archive.
func (s *system) archived(ctx context.Context, stream string) ([]record, error) {
	return gather(s.store.Read(ctx, nameOf(stream), archive.Range{}), fromTier)
}

func gather(records iter.Seq2[evtlog.Record, error], convert func(evtlog.Record) record) (all []record, err error) {
	for r, err := range records {
		if err != nil {
			return all, err
		}
		all = append(all, convert(r))
	}
	return all, nil
}

func (s *system) watermark(ctx context.Context) (id, error) { return s.log.Admin().Watermark(ctx) }

// health reports whether all components are ready or paused, and otherwise names those that are not.
func (s *system) health() (string, string) {
	var why []string
	for _, c := range s.rt.Health().Components {
		if c.State != notice.Ready && !errors.Is(c.Err, evtlog.ErrPaused) && !reportsLostEvents(c) {
			why = append(why, fmt.Sprintf("%s is %s: %v", c.Path, c.State, c.Err))
		}
	}
	if len(why) == 0 {
		return ok, ""
	}
	return unhealthy, strings.Join(why, "; ")
}

func (s *system) stop(ctx context.Context) error { return s.rt.Stop(ctx) }

// earlyArchive implements the seeded bug "early-mark". It confirms an append before the records are
// stored.
type earlyArchive struct {
	archive.Archive
	mu   sync.Mutex
	mark id
	// stored is closed when the records before have been stored.
	stored chan struct{}
}

func (a *earlyArchive) Append(ctx context.Context, stream evtlog.StreamName, prev id, records []evtlog.Record) (id, error) {
	if stream != streamName {
		return a.Archive.Append(ctx, stream, prev, records)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	before, done := a.stored, make(chan struct{})
	a.stored, a.mark = done, records[len(records)-1].ID
	go func() {
		defer close(done)
		if before != nil {
			<-before
		}
		background := context.WithoutCancel(ctx)
		pause(background, 300*time.Millisecond)
		_, _ = a.Archive.Append(background, stream, prev, records)
	}()
	return a.mark, nil
}

func (a *earlyArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (id, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if stream == streamName && !a.mark.IsZero() {
		return a.mark, nil
	}
	return a.Archive.Watermark(ctx, stream)
}

// nodeCommand is the command line of an archive node; the first one founds the cluster.
func nodeCommand(n *node, first bool, others []string) []string {
	args := []string{
		"archive", "serve", "--name", n.name, "--dir", n.dir, "--cluster", clusterID,
		"--listen", n.address, "--advertise", n.proxy.Addr,
	}
	if first {
		return append(args, "--bootstrap")
	}
	return append(args, "--peers", strings.Join(others, ","))
}
