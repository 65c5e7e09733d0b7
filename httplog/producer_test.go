package httplog

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/runtime"
)

// produce sends a batch of the producer p.
func (s *site) produce(path string, epoch, seq int, body string) reply {
	s.t.Helper()
	return s.do("POST", path, body, "Producer-Id", "p", "Producer-Epoch", fmt.Sprint(epoch), "Producer-Seq", fmt.Sprint(seq))
}

// wantHeader checks the status and one header.
func (a reply) wantHeader(t *testing.T, what string, status int, name, value string) {
	t.Helper()
	if a.status != status || a.head.Get(name) != value {
		t.Errorf("%s: %d %q with %s %q, want %d with %q", what, a.status, a.body, name, a.head.Get(name), status, value)
	}
}

// numbers returns a JSON array of the integers in [first, end).
func numbers(first, end int) string {
	var all []int
	for n := first; n < end; n++ {
		all = append(all, n)
	}
	text, _ := json.Marshal(all)
	return string(text)
}

// wantEvents compares all events of a log with a JSON array. The path has a query.
func (s *site) wantEvents(path, want string) {
	s.t.Helper()
	var records []struct{ Data json.RawMessage }
	whole := s.get(path+"&offset=-1", "Sec-Fetch-Mode", "cors")
	if err := json.Unmarshal([]byte(whole.body), &records); err != nil {
		s.t.Fatalf("%d %.200s: %v", whole.status, whole.body, err)
	}
	var events []string
	for _, r := range records {
		events = append(events, string(r.Data))
	}
	if got := "[" + strings.Join(events, ",") + "]"; got != want {
		s.t.Errorf("%s has %d events, %.200s, want %.200s", path, len(events), got, want)
	}
}

// openArchived opens cm/kept, whose appends wait for an archive.
func (s *site) openArchived(store archive.Archive) *runtime.Stream {
	s.t.Helper()
	stream, err := s.rt.Open(s.t.Context(), runtime.StreamConfig{Name: "cm/kept", Archive: store, Durability: runtime.Commit})
	if err != nil {
		s.t.Fatal(err)
	}
	return stream
}

func TestProducerEnforcesEpochAndSequence(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	const feed = "/cm/feed?"
	s.produce(feed, 0, 0, `[0,1]`).wantHeader(t, "the first batch", 200, "Producer-Seq", "0")
	s.produce(feed, 0, 1, `2`).wantHeader(t, "the second batch", 200, "Producer-Seq", "1")
	s.produce(feed, 0, 0, `[0,1]`).wantHeader(t, "a retry", 204, "Producer-Seq", "1")
	s.produce(feed, 0, 0, `"other"`).wantHeader(t, "a program that has started again", 403, "Producer-Epoch", "0")
	s.produce(feed, 0, 4, `"early"`).wantHeader(t, "a gap", 409, "Producer-Expected-Seq", "2")
	s.produce(feed, 0, 4, `"early"`).wantHeader(t, "the same gap", 409, "Producer-Received-Seq", "4")
	s.produce(feed, 3, 0, `3`).wantHeader(t, "a new epoch", 200, "Producer-Epoch", "3")
	s.produce(feed, 0, 2, `"zombie"`).wantHeader(t, "the old epoch", 403, "Producer-Epoch", "3")
	s.produce(feed, 0, 1, `2`).want(t, "a retry in the old epoch", 204, "")
	s.produce(feed, 3, 1, `{`).want(t, "a wrong batch", 400, "invalid JSON")
	s.produce(feed, 3, 1, `4`).want(t, "its number again", 200, "")
	s.produce(feed+"key=ada", 0, 0, `5`).want(t, "the same name in a key", 200, "")
	s.produce(feed+"if-last=-1", 3, 2, `6`).want(t, "a precondition", 400, "cannot be combined with Idempotency-Key or if-last")
	s.produce(feed, -1, 0, `6`).want(t, "a negative epoch", 400, "must be integers")
	s.produce(feed, 3, 1<<53, `6`).want(t, "a large number", 400, "must be integers")
	s.do("POST", feed, `6`, "Producer-Id", "p").want(t, "one header", 400, "exactly once")
	s.wantEvents(feed, numbers(0, 6))
	s.wantEvents(feed+"key=ada", `[5]`)
	s.redis.Do("DEL", s.log.Name().Key())
	s.produce(feed, 3, 1, `4`).want(t, "the retry of a lost batch", 422, "has been lost or erased")
}

// Two clients send all batches concurrently to two servers, and retry after a 409 as the protocol
// specifies.
func TestPipelinedBatchesAreStoredOnceAndInOrder(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	const batches, size = 5, 600
	var confirmed [batches]sync.WaitGroup
	for seq := range confirmed {
		confirmed[seq].Add(2)
	}
	for _, server := range []*site{s, newSiteOn(t, s.redis, Options{})} {
		for seq := batches - 1; seq >= 0; seq-- {
			go func() {
				defer confirmed[seq].Done()
				a := server.produce("/cm/feed", 0, seq, numbers(seq*size, (seq+1)*size))
				if a.status == 409 && seq > 0 {
					confirmed[seq-1].Wait()
					a = server.produce("/cm/feed", 0, seq, numbers(seq*size, (seq+1)*size))
				}
				if a.status != 200 && a.status != 204 {
					t.Errorf("batch %d: %d %s", seq, a.status, a.body)
				}
			}()
		}
	}
	for seq := range confirmed {
		confirmed[seq].Wait()
	}
	s.wantEvents("/cm/feed?", numbers(0, batches*size))
}

func TestAProducerSurvivesALossOfRedis(t *testing.T) {
	t.Parallel()
	s, store := newSite(t, Options{}), archivetest.NewMemory()
	s.openArchived(store)
	const kept = "/cm/kept?"
	s.produce(kept, 2, 0, numbers(0, 600)).want(t, "the first batch", 200, "")
	s.produce(kept, 2, 1, `600`).want(t, "the second batch", 200, "")
	_ = s.rt.Stop(context.Background())

	s = newSite(t, Options{}) // with an empty Redis
	stream := s.openArchived(store)
	s.produce(kept, 1, 0, `"zombie"`).wantHeader(t, "an earlier epoch", 403, "Producer-Epoch", "2")
	s.produce(kept, 2, 0, numbers(0, 600)).wantHeader(t, "a retry", 204, "Producer-Seq", "1")
	s.produce(kept, 2, 2, `601`).want(t, "the next batch", 200, "")
	s.wantEvents(kept, numbers(0, 602))

	if err := stream.Delete(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left := s.redis.List("KEYS", "*producer*"); len(left) > 0 {
		t.Errorf("the deletion has left %v", left)
	}
}

// The lost batches were confirmed, so the client never resends them. If the server kept rejecting
// the next batch, the client would retry it in a tight loop.
func TestAProducerContinuesAfterItsNewestBatchesAreLost(t *testing.T) {
	t.Parallel()
	s, store := newSite(t, Options{}), archivetest.NewMemory()
	s.openArchived(store)
	const kept = "/cm/kept?"
	s.produce(kept, 0, 0, `0`).want(t, "the last batch of the backup", 200, "")
	_ = s.rt.Stop(context.Background())

	s = newSite(t, Options{}) // batches 1 and 2 were confirmed, and are in neither Redis nor the archive
	s.openArchived(store)
	s.produce(kept, 0, 3, `3`).want(t, "the batch after the lost ones", 409, "is missing")
	s.produce(kept, 0, 3, `3`).want(t, "its retry", 200, "")
	for range 2 {
		s.produce(kept, 0, 5, `5`).wantHeader(t, "a gap after that", 409, "Producer-Expected-Seq", "4")
	}
	s.wantEvents(kept, `[0,3]`)
}

func TestAForgottenProducerContinues(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	key := redislog.ProducerKey(s.log.Name(), wire.ProducerHash("", "p"))
	s.produce("/cm/feed", 0, 70, `0`).wantHeader(t, "an unknown producer", 409, "Producer-Expected-Seq", "69")
	s.produce("/cm/feed", 0, 70, `0`).want(t, "its retry", 200, "")

	s.redis.Do("SET", key, "1704067200001-0000000 0.5.0") // as in an old snapshot
	s.produce("/cm/feed", 0, 3, `"again"`).want(t, "a number that was used long ago", 403, "higher epoch")
	s.produce("/cm/feed", 0, 71, `1`).wantHeader(t, "an old state", 409, "Producer-Expected-Seq", "70")
	s.produce("/cm/feed", 0, 71, `1`).want(t, "its retry", 200, "")
	s.wantEvents("/cm/feed?", `[0,1]`)
}

func TestTheLargestRecordOfAProducerIsArchived(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.openArchived(archivetest.NewMemory())
	event := `"` + string(slices.Repeat([]byte("x"), 1<<20-len(`data""`))) + `"`
	s.produce("/cm/kept", 1<<53-1, 0, event).want(t, "the largest record", 200, "")
}
