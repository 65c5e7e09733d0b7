package history

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// A system extends fixture with Redis and a runtime.
type system struct {
	*fixture
	redis  *redistest.Server
	rt     *runtime.Runtime
	orders *runtime.Stream
}

func newSystem(t *testing.T) *system {
	s := &system{fixture: newFixture(t), redis: redistest.Start(t)}
	s.ctx, s.rt = wait.Context(t), s.startRuntime()
	return s
}

func (s *system) startRuntime() *runtime.Runtime {
	rt := must(runtime.Start(s.t.Context(), runtime.Config{Redis: runtime.Redis{URL: s.redis.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour}, Logger: slog.New(slog.NewTextHandler(s.t.Output(), nil))}))
	s.t.Cleanup(func() { rt.Stop(context.Background()) })
	return rt
}

func (s *system) openStream() {
	s.orders = must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: s.Archive, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(30)}))
}

func (s *system) append(n int) {
	for range n {
		fields := event(len(s.want))
		s.want = append(s.want, evtlog.Record{ID: must(s.orders.Append(s.ctx, fields...)), Fields: fields})
	}
}

// fillAllTiers leaves 120 records in the bucket, 50 in the archive and 40 in Redis.
func (s *system) fillAllTiers() {
	s.openStream()
	s.append(200)
	check(s.orders.ArchiveAndTrim(s.ctx))
	check(s.moveToBucket(s.want[119].ID))
	s.append(10)
}

func (s *system) checkWindow(after, to evtid.ID) {
	s.t.Helper()
	for _, r := range []archive.Range{{}, {Reverse: true}, {Key: "k3"}, {Key: "k4", Reverse: true}} {
		r.After, r.To = after, to
		var log runtime.Log = s.orders
		if r.Key != "" {
			log = s.orders.Key(r.Key)
		}
		got, err := all(log.Read(s.ctx, evtlog.Window{After: after, To: to, Reverse: r.Reverse}))
		s.compare(r, got, err)
	}
}

// consume returns the records delivered to a group until it has caught up. Records with a key in
// dead become dead letters.
func (s *system) consume(group string, dead ...string) (got []evtlog.Record) {
	c := must(s.orders.Group(group).Consume(s.ctx, func(_ context.Context, d evtlog.Delivery) error {
		got = append(got, d.Record)
		if slices.Contains(dead, d.Key()) {
			return evtlog.Dead("no")
		}
		return nil
	}, runtime.ConsumerConfig{}))
	check(errors.Join(c.Drain(s.ctx), c.Stop(s.ctx)))
	return got
}

// waitDegraded waits until a component is degraded with an error that contains text.
func (s *system) waitDegraded(component, text string) {
	wait.For(s.t, component+": "+text, func() bool {
		for _, c := range s.rt.Health().Components {
			if c.Path == "stream/"+stream+"/"+component && c.State == notice.Degraded && strings.Contains(c.Err.Error(), text) {
				return true
			}
		}
		return false
	})
}

func TestReadersCrossThreeTiers(t *testing.T) {
	s := newSystem(t)
	s.fillAllTiers()
	s.checkWindow(evtid.ID{}, evtid.ID{})
	edges := []int{3, 119, 120, 169, 170, 205}
	for i, from := range edges {
		for _, to := range edges[i+1:] {
			s.checkWindow(s.want[from].ID, s.want[to].ID)
		}
	}
	var followed []evtlog.Record
	for r, err := range s.orders.Follow(s.ctx, evtid.ID{}) {
		followed = append(followed, must(r, err))
		if len(followed) == 210 {
			s.append(1)
		} else if len(followed) == 211 {
			break
		}
	}
	s.compare(archive.Range{}, followed, nil)
	s.compare(archive.Range{}, s.consume("late"), nil)
}

func TestLaggingGroupWaitsForMissingObject(t *testing.T) {
	s := newSystem(t)
	s.fillAllTiers()
	o := must(s.find(s.ctx, stream, s.floor(), s.want[70].ID)).Object
	data := must(s.store.Get(s.ctx, o, 0, o.Size))
	check(s.store.Delete(s.ctx, o.Name))
	got := make(chan []evtlog.Record, 1)
	go func() { got <- s.consume("late") }()
	s.waitDegraded("catchup", "not in the bucket")
	o.ETag = ""
	check(s.store.Put(s.ctx, o, data))
	s.compare(archive.Range{}, wait.Receive(t, "the group", got), nil)
}

func TestArchivingDoesNotWaitForTheBucket(t *testing.T) {
	s := newSystem(t)
	s.cfg.UploadEvery, s.cfg.Local = 50*time.Millisecond, time.Nanosecond
	hanging, release := context.WithCancel(s.ctx)
	defer release()
	s.s3.Fail(func(w http.ResponseWriter, r *http.Request) bool { <-hanging.Done(); return s3test.Denied(w, r) })
	s.openStream()
	wait.For(t, "a request that hangs", func() bool { return s.s3.Requests.Load() > 0 })
	s.append(100)
	check(s.orders.ArchiveAndTrim(s.ctx))
	s.checkWindow(evtid.ID{}, evtid.ID{})
	release()
	s.waitDegraded("history", "check the credentials")
	s.s3.Fail(nil)
	wait.For(t, "the upload", func() bool { return s.floor().Dropped == s.want[99].ID && s.rt.Health().OK() })
	s.checkWindow(evtid.ID{}, evtid.ID{})
}

func TestFirstRecordsAreUploadedImmediately(t *testing.T) {
	s := newSystem(t)
	name := evtlog.StreamName(stream)
	s.redis.Do("SET", redislog.LeaseKey(name, "history"), "another process", "EX", "3600")
	s.openStream()
	wait.For(t, "the pass over the empty stream", func() bool { _, ok := s.uploads.Load(name.Dead()); return ok })

	s.append(1)
	wait.For(t, "the upload", func() bool { return must(s.Uploaded(s.ctx, stream)) == s.want[0].ID })
	s.append(5)
	check(s.orders.ArchiveAndTrim(s.ctx))
	check(s.Upload(s.ctx, stream))
	if list := must(s.listAll(s.ctx, stream)); len(list) != 1 {
		t.Errorf("the second upload has left %d objects", len(list))
	}
}

func TestTrimmingDoesNotNeedBucket(t *testing.T) {
	s := newSystem(t)
	for n := 1; n <= 40; n++ {
		s.redis.Do("XADD", evtlog.StreamName(stream).Key(), id(n).Entry(), "n", "1")
	}
	s.openStream()
	check(errors.Join(s.orders.ArchiveAndTrim(s.ctx), s.moveToBucket(evtid.Max))) // Redis has records that the archive has dropped
	s.s3.Fail(s3test.Denied)
	for range 3 {
		s.append(5)
		if err := s.orders.ArchiveAndTrim(s.ctx); err != nil {
			t.Fatal(err)
		}
	}
}

func TestStreamWithoutQueueCanBeErasedAndDeleted(t *testing.T) {
	s := newSystem(t)
	const name = "Orders:v1"
	s.redis.Do("SET", name+":count", "of another program")
	s.orders = must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: name, Archive: s.Archive, Durability: runtime.Batch(10_000)}))
	s.append(20)
	must(s.orders.Erase(s.ctx, "k3"))
	s.forget(func(r evtlog.Record) bool { return r.Key() == "k3" })
	s.checkWindow(evtid.ID{}, evtid.ID{})
	check(s.orders.Delete(s.ctx))
	if streams, keys := must(s.Streams(s.ctx)), s.redis.List("KEYS", "*Orders*"); streams[0] != name || !slices.Equal(keys, []string{name + ":count"}) {
		t.Fatalf("the bucket has %q, Redis %q", streams, keys)
	}
}

func TestExpiryReachesEveryTier(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"with a bucket", "without"} {
		t.Run(name, func(t *testing.T) {
			s := newSystem(t)
			cfg := runtime.StreamConfig{Name: stream, Archive: s.Archive, Durability: runtime.Batch(10_000)}
			if name == "without" {
				cfg.Archive = s.local
			}
			for _, name := range []evtlog.StreamName{stream, stream + ".dead"} {
				s.redis.Do("XADD", name.Key(), id(1).Entry(), "n", "1") // in 2024
				s.redis.Do("XADD", name.Key(), id(2).Entry(), "n", "2")
			}
			s.orders = must(s.rt.Open(s.ctx, cfg))
			s.append(5)
			check(s.orders.Close(s.ctx))
			if name != "without" {
				check(s.Upload(s.ctx, stream))
			}
			cfg.Expire = 24 * time.Hour
			operator := must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: cfg.Archive, ReadOnly: true}))
			if n := must(operator.Admin().PreviewExpire(s.ctx, cfg.Expire)); n != 4 {
				t.Errorf("the preview counts %d records and dead letters, want 4", n)
			}
			check(operator.Admin().ChangeSettings(s.ctx, runtime.Settings{Batch: true, Expire: cfg.Expire}))
			check(operator.Close(s.ctx))
			s.orders = must(s.rt.Open(s.ctx, cfg))
			wait.For(t, "the expiry", func() bool { return must(s.Floor(s.ctx, stream+".dead")).Deleted == id(2) })
			s.checkWindow(evtid.ID{}, evtid.ID{})
			s.compare(archive.Range{}, s.consume("new"), nil)
			if _, err := all(s.orders.Read(s.ctx, evtlog.Window{After: id(1)})); !errors.Is(err, evtlog.ErrGap) || must(s.orders.Admin().Info(s.ctx)).Length != 5 {
				t.Fatalf("a read from an expired record: %v; %+v", err, must(s.orders.Admin().Info(s.ctx)))
			}
			if u := must(s.orders.Admin().Bucket(s.ctx)); name != "without" && u.Oldest != s.want[0].ID {
				t.Fatalf("the bucket has %+v", u)
			}
		})
	}
}

func TestEraseReachesEveryTier(t *testing.T) {
	s := newSystem(t)
	s.fillAllTiers()
	s.consume("mail", "k1", "k3", "k4")
	check(s.orders.ArchiveAndTrim(s.ctx))
	operator := must(s.startRuntime().Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: s.newArchive(s.local), ReadOnly: true}))
	for _, want := range []int{2 * (17 + 16), 0} {
		if n, err := operator.Erase(s.ctx, "k1", "k3", "unknown"); n != want || err != nil { // k1 has the newest record
			t.Fatalf("erased %d, %v; want %d", n, err, want)
		}
	}
	s.forget(func(r evtlog.Record) bool { return r.Key() == "k1" || r.Key() == "k3" })
	s.checkWindow(evtid.ID{}, evtid.ID{})
	s.compare(archive.Range{}, s.consume("late"), nil)
	if letters := must(all(s.orders.Dead().Read(s.ctx, evtlog.Window{}))); len(letters) != 16 || letters[0].Key() != "k4" {
		t.Fatalf("dead letters: %#v", letters)
	}
	const search = `for _, k in ipairs(redis.call('KEYS', '*')) do
		if cjson.encode(redis.pcall('XRANGE', k, '-', '+')):find('"k[13]"') then return k end end return 'none'`
	if key := s.redis.Do("EVAL", search, "0"); !strings.Contains(key, "none") {
		t.Fatalf("%s has an erased record", key)
	}
}

func TestEraseReachesRetriedDeadLetters(t *testing.T) {
	s := newSystem(t)
	s.openStream()
	s.append(3)
	g := s.orders.Group("mail")
	c := must(g.Consume(s.ctx, func(context.Context, evtlog.Delivery) error { return evtlog.Dead("no") }, runtime.ConsumerConfig{}))
	check(c.Drain(s.ctx))
	check(c.Stop(s.ctx))
	for l, err := range g.DeadLetters(s.ctx) {
		check(g.Retry(s.ctx, must(l, err)))
	}
	must(s.orders.Erase(s.ctx, "k1"))
	if lag := must(g.Lag(s.ctx)); lag.Records != 2 {
		t.Fatalf("%d retried records wait, want 2", lag.Records)
	}
}

func TestRetryRejectsErasedDeadLetter(t *testing.T) {
	s := newSystem(t)
	s.openStream()
	s.append(3)
	s.consume("mail", "k0", "k1", "k2")
	g, letters := s.orders.Group("mail"), map[evtid.ID]runtime.DeadLetter{}
	for l, err := range g.DeadLetters(s.ctx) {
		letters[l.Origin] = must(l, err)
	}
	must(s.orders.Erase(s.ctx, "k1"))
	s.wantError(g.Retry(s.ctx, letters[s.want[1].ID]), "was erased")
	withoutArchive := must(s.startRuntime().Open(s.ctx, runtime.StreamConfig{Name: stream, ReadOnly: true, ExternalArchive: true}))
	s.wantError(withoutArchive.Group("mail").Retry(s.ctx, letters[s.want[1].ID]), "archive")
	check(g.Retry(s.ctx, letters[s.want[0].ID], letters[s.want[2].ID])) // from the bucket, and from Redis
	s.forget(func(r evtlog.Record) bool { return r.Key() == "k1" })
	s.compare(archive.Range{}, s.consume("mail"), nil)
}

func TestOpenUploadsDespiteStaleLease(t *testing.T) {
	s := newSystem(t)
	s.add(1, 5)
	s.redis.Do("SET", redislog.LeaseKey(evtlog.StreamName(stream), "history"), "a killed process")
	s.openStream()
	wait.For(t, "the upload", func() bool { return s.floor().Dropped == id(5) })
}

func TestDeleteReachesEveryTier(t *testing.T) {
	s := newSystem(t)
	s.fillAllTiers()
	s.consume("mail", "k3")
	check(s.orders.Close(s.ctx))
	for text, a := range map[string]archive.Archive{"an archive that this process does not use": nil, "no bucket is configured": s.local} {
		s.wantError(must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: a, ExternalArchive: a == nil, ReadOnly: true})).Delete(s.ctx), text)
	}
	s.redis.Do("SET", redislog.LeaseKey(s.orders.Name(), "archive"), "another process")
	s.wantError(s.orders.Delete(s.ctx), "another process is archiving")
	s.redis.Do("DEL", redislog.LeaseKey(s.orders.Name(), "archive"))
	check(errors.Join(s.orders.Delete(s.ctx), s.orders.Delete(s.ctx)))
	if keys, u := s.redis.List("KEYS", "*orders*"), must(s.Usage(s.ctx, stream)); len(keys) > 0 || u.Objects != 1 || !u.Oldest.IsZero() {
		t.Fatalf("Redis has %q, the bucket %+v", keys, u)
	}
	s.want = nil
	s.openStream()
	s.append(5)
	check(s.orders.ArchiveAndTrim(s.ctx))
	s.checkWindow(evtid.ID{}, evtid.ID{})
	s.compare(archive.Range{}, s.consume("mail"), nil)
	if letters := must(all(s.orders.Dead().Read(s.ctx, evtlog.Window{}))); len(letters) > 0 {
		t.Fatalf("%d dead letters", len(letters))
	}
}

func TestDeleteRejectsTheWrongBucket(t *testing.T) {
	s := newSystem(t)
	other := &fixture{t: t, ctx: s.ctx, Archive: must(New(archivetest.NewMemory(), Config{Bucket: t.TempDir()}))}
	other.add(1, 20)
	check(other.Upload(s.ctx, stream))
	deleteWith := func(bucket string) error {
		check(s.orders.Close(s.ctx))
		store := must(New(s.local, Config{Bucket: bucket, S3: s3.Open}))
		return must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: store, ReadOnly: true})).Delete(s.ctx)
	}
	s.openStream()
	s.append(5)
	s.wantError(deleteWith(other.cfg.Bucket), "belongs to a different archive")
	check(s.moveToBucket(evtid.Max))
	s.wantError(deleteWith(other.cfg.Bucket), "use the correct bucket")
	s.wantError(deleteWith(t.TempDir()), "use the correct bucket")
	other.checkAll()
	s.checkAll()
}

func TestDeleteKeepsRedisKeyOfAnotherType(t *testing.T) {
	s := newSystem(t)
	s.redis.Do("HSET", "users", "ada", "1")
	s.wantError(must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: "users", ReadOnly: true})).Delete(s.ctx), "WRONGTYPE")
	if keys := s.redis.List("KEYS", "*users*"); !slices.Equal(keys, []string{"users"}) {
		t.Fatalf("Redis has %q", keys)
	}
}

func TestRestoreWhileRedisSurvives(t *testing.T) {
	t.Parallel()
	for name, trimmed := range map[string]int{"Redis has the rest": 0, "some were trimmed": 15} {
		t.Run(name, func(t *testing.T) {
			s := newSystem(t)
			s.fillAllTiers()
			s.consume("mail")
			check(s.orders.Close(s.ctx))
			check(s.Upload(s.ctx, stream))
			s.skipBucketCheck() // reopen the stream without its bucket, so that uploads stop
			s.orders = must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: s.local, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(30)}))
			s.append(30 + trimmed)
			check(errors.Join(s.orders.ArchiveAndTrim(s.ctx), s.orders.Close(s.ctx)))

			s.Archive = s.newArchive(archivetest.NewMemory())
			s.openStream()
			s.waitDegraded("archiver", "evtlog restore")
			for range 2 {
				must(s.Restore(s.ctx, stream))
				check(s.orders.Admin().Reconcile(s.ctx))
			}
			s.append(40)
			check(errors.Join(s.orders.ArchiveAndTrim(s.ctx), s.moveToBucket(evtid.Max)))
			uploaded, lost := s.want[209].ID, s.want[209+trimmed].ID
			s.checkWindow(evtid.ID{}, uploaded)
			s.checkWindow(lost, evtid.ID{})
			// The group's catch-up stream may have received the lost records before the archive was
			// lost.
			mailed := slices.DeleteFunc(s.consume("mail"), func(r evtlog.Record) bool { return uploaded.Less(r.ID) && !lost.Less(r.ID) })
			s.compare(archive.Range{After: lost}, mailed, nil)
			_, err := all(s.orders.Read(s.ctx, evtlog.Window{}))
			if gap, _ := errors.AsType[*evtlog.GapError](err); trimmed == 0 && err != nil || trimmed > 0 && (gap == nil || gap.After != uploaded || gap.To != lost) {
				t.Fatalf("a read of everything: %v", err)
			}
			wait.For(t, "health", func() bool { return s.rt.Health().OK() })
		})
	}
}
