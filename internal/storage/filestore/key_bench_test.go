package filestore

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// benchKeys is the number of keys in an entityStream.
const benchKeys = 10_000

// An entityStream appends small records with keys, as the commands of entities do.
type entityStream struct {
	store *Store
	key   func(n int) string
	last  int
}

func knownKey(int) string { return strconv.Itoa(rand.IntN(benchKeys)) }

// newEntityStream returns a stream that already has about 100,000 records.
func newEntityStream(b *testing.B) *entityStream {
	s := &entityStream{store: openAt(b, filepath.Join(b.TempDir(), "archive.db")), key: knownKey}
	s.store.db.NoSync = true
	for s.last < 100_000 {
		s.append(b, 32)
	}
	s.store.db.NoSync = false
	if err := s.store.db.Sync(); err != nil {
		b.Fatal(err)
	}
	return s
}

func (s *entityStream) append(b *testing.B, count int) {
	records := make([]evtlog.Record, count)
	for i := range records {
		key := evtlog.F(evtlog.KeyField, s.key(s.last+i))
		records[i] = evtlog.Record{ID: id(s.last + 1 + i), Fields: []evtlog.Field{key, evtlog.F("data", `{"player":"ada","points":3}`)}}
	}
	if _, err := s.store.Append(b.Context(), feed, id(s.last), records); err != nil {
		b.Fatal(err)
	}
	s.last += count
}

func BenchmarkKeyedAppend(b *testing.B) {
	for _, count := range []int{1, 32} {
		b.Run(fmt.Sprint(count, " records"), func(b *testing.B) {
			s := newEntityStream(b)
			b.ReportAllocs()
			for b.Loop() {
				s.append(b, count)
			}
		})
	}
}

func BenchmarkKeyedRead(b *testing.B) {
	s := newEntityStream(b)
	readFirst := func(prefix string, reverse bool) func(*testing.B) {
		return func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				r := archive.Range{Key: prefix + strconv.Itoa(rand.IntN(benchKeys)), Reverse: reverse}
				for _, err := range s.store.Read(b.Context(), feed, r) {
					if err != nil {
						b.Fatal(err)
					}
					break
				}
			}
		}
	}
	b.Run("last record", readFirst("", true))
	b.Run("absent key", readFirst("absent", false))
	b.Run("absent key in reverse", readFirst("absent", true))
}

// BenchmarkKeyListCost appends 32 records at a time. Use -benchtime=30000x to reach a million keys.
func BenchmarkKeyListCost(b *testing.B) {
	appendWith := func(key func(n int) string) func(*testing.B) {
		return func(b *testing.B) {
			s := &entityStream{store: openAt(b, filepath.Join(b.TempDir(), "archive.db")), key: key}
			for b.Loop() {
				s.append(b, 32)
			}
		}
	}
	b.Run("known keys", appendWith(knownKey))
	b.Run("ascending new keys", appendWith(func(n int) string { return fmt.Sprintf("%016x", n) }))
	b.Run("random new keys", appendWith(func(int) string { return fmt.Sprintf("%016x", rand.Uint64()) }))
}
