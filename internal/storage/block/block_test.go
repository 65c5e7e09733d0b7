package block_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const feed evtlog.StreamName = "cm/feed"

func mustEncode(t testing.TB, prev evtid.ID, records []evtlog.Record) []block.Block {
	t.Helper()
	blocks, err := block.Encode(feed, prev, records)
	if err != nil {
		t.Fatal(err)
	}
	return blocks
}

func same(a, b []evtlog.Record) bool {
	return slices.EqualFunc(a, b, func(a, b evtlog.Record) bool {
		return a.ID == b.ID && a.Unbranded == b.Unbranded && slices.Equal(a.Fields, b.Fields)
	})
}

// This encoding is stored on disk and sent between nodes, so it must never change.
func TestEncodingMatchesTestVector(t *testing.T) {
	records := archivetest.Records(1, 2)
	records[1].Unbranded = true
	c := mustEncode(t, evtid.ID{}, records)[0]
	want := "45564301" + "0007" + hex.EncodeToString([]byte("cm/feed")) + // magic, stream
		"0000000000000000" + "0000000000807001" + "00000002" + // prev, last, count
		"0000000e" + "0000000000407001" + "00" + "01" + "016e" + "0131" + // n=1
		"0000000e" + "0000000000807001" + "01" + "01" + "016e" + "0132" // n=2, unbranded
	if got := hex.EncodeToString(c.Data); got != want {
		t.Errorf("\n got %s\nwant %s", got, want)
	}
}

func TestEncodeSplitsRecordsIntoValidBlocks(t *testing.T) {
	var records []evtlog.Record
	for _, r := range archivetest.Records(1, 30) {
		size := 100 << 10
		if r.ID == archivetest.ID(7) {
			size = evtlog.MaxRecordBytes
		}
		records = append(records, evtlog.Record{ID: r.ID, Fields: []evtlog.Field{evtlog.F("", strings.Repeat("x", size))}})
	}
	blocks := mustEncode(t, evtid.ID{}, records)
	var prev evtid.ID
	var all []evtlog.Record
	for i, c := range blocks {
		if c.Prev != prev || len(c.Data) > block.MaxBytes && c.Count > 1 || c.Count > 1 && i < len(blocks)-2 && c.Count < 5 && i != 1 {
			t.Errorf("block %d: %d records, %d bytes, prev %q", i, c.Count, len(c.Data), c.Prev)
		}
		back, err := block.Parse(c.Data)
		if err != nil || back.Check() != nil || back.Stream != feed || back.Last != c.Last || back.Count != c.Count {
			t.Errorf("block %d: %v, %v", i, err, back.Check())
		}
		got, err := back.Records()
		if err != nil {
			t.Fatal(err)
		}
		all, prev = append(all, got...), c.Last
	}
	if !same(all, records) {
		t.Error("the records differ")
	}
}

func TestSelect(t *testing.T) {
	records := archivetest.Records(1, 9)
	c := mustEncode(t, evtid.ID{}, records)[0]
	for after := range 11 {
		for to := after; to < 12; to++ {
			after, to := archivetest.ID(1+after).Prev(), archivetest.ID(1+to).Prev()
			part, _ := c.Select(archive.Range{After: after, To: to})
			var want []evtlog.Record
			for _, r := range records {
				if after.Less(r.ID) && !to.Less(r.ID) {
					want = append(want, r)
				}
			}
			if part.Count != len(want) {
				t.Fatalf("(%s, %s]: %d records, want %d", after, to, part.Count, len(want))
			}
			if len(want) == 0 {
				continue
			}
			back, err := block.Parse(part.Data)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := back.Records(); err != nil || !same(got, want) {
				t.Errorf("(%s, %s]: %v, %v", after, to, got, err)
			}
		}
	}
}

func TestMalformedBlocksAreRejected(t *testing.T) {
	two := mustEncode(t, evtid.ID{}, archivetest.Records(1, 2))[0].Data
	for name, b := range map[string][]byte{
		"nothing":         nil,
		"another version": bytes.Replace(two, []byte("EVC\x01"), []byte("EVC\x02"), 1),
		"hidden keys":     bytes.Replace(mustEncode(t, evtid.ID{}, archivetest.Keyed("k", 1, 2))[0].Data, []byte("EVC\x05"), []byte("EVC\x01"), 1),
		"a lost end":      two[:len(two)-1],
		"bytes behind it": append(slices.Clone(two), 0),
		"a bad stream":    bytes.Replace(two, []byte("cm/feed"), []byte("cm feed"), 1),
		"the wrong order": slices.Concat(two[:len(two)-36], two[len(two)-18:], two[len(two)-36:len(two)-18]),
	} {
		c, err := block.Parse(b)
		if err == nil {
			err = c.Check()
		}
		if !errors.Is(err, archive.ErrCorrupt) && !errors.Is(err, archive.ErrRejected) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRandomRecordsRoundTripAndDamageNeverPanics(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var records []evtlog.Record
		for i := range rapid.IntRange(1, 40).Draw(t, "records") {
			r := evtlog.Record{ID: archivetest.ID(i + 1), Unbranded: rapid.Bool().Draw(t, "unbranded")}
			for range rapid.IntRange(0, 5).Draw(t, "fields") {
				text := rapid.StringN(0, 300, 2000)
				r.Fields = append(r.Fields, evtlog.F(text.Draw(t, "name"), text.Draw(t, "value")))
			}
			records = append(records, r)
		}
		blocks, err := block.Encode(feed, evtid.ID{}, records)
		if err != nil || len(blocks) != 1 {
			t.Fatal(len(blocks), err)
		}
		if got, err := blocks[0].Records(); err != nil || !same(got, records) {
			t.Fatalf("%v, %v", got, err)
		}
		b := slices.Clone(blocks[0].Data)
		b[rapid.IntRange(0, len(b)-1).Draw(t, "at")] ^= byte(rapid.IntRange(1, 255).Draw(t, "change"))
		if c, err := block.Parse(b); err == nil {
			_ = c.Check()
			_, _ = c.Select(archive.Range{After: archivetest.ID(3), To: archivetest.ID(5), Key: "k"})
			_, _ = c.Keys()
		}
	})
}

func FuzzParse(f *testing.F) {
	f.Add(mustEncode(f, evtid.ID{}, archivetest.Records(1, 3))[0].Data)
	f.Add(mustEncode(f, evtid.ID{}, archivetest.Keyed("k", 1, 99))[0].Data)
	drops, _ := block.EncodeDrops(feed, archive.Floor{}, nil)
	f.Add(drops[0])
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = block.ParseDrop(b)
		c, err := block.Parse(b)
		if err != nil {
			return
		}
		records, err := c.Records()
		if err == nil && len(records) != c.Count {
			t.Errorf("%d records of %d", len(records), c.Count)
		}
		_, _ = c.Select(archive.Range{After: archivetest.ID(1), To: archivetest.ID(2), Key: "k"})
		_, _ = c.Keys()
	})
}

func TestDecompressionIsBounded(t *testing.T) {
	plain := mustEncode(t, evtid.ID{}, archivetest.Records(1, 1))[0].Data
	bomb := bytes.Replace(plain[:len(plain)-18], []byte("EVC\x01"), []byte("EVC\x03"), 1)
	// A zstd frame without a stated size, and blocks that each repeat a byte 128 Ki times.
	bomb = slices.Concat(bomb, []byte("\x28\xb5\x2f\xfd\x00\x38"), bytes.Repeat([]byte("\x02\x00\x10x"), 1000), []byte("\x01\x00\x00"))
	c, err := block.Parse(bomb)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Check(); !errors.Is(err, archive.ErrCorrupt) || !strings.Contains(err.Error(), "exceeds") {
		t.Error(err)
	}
}

// A Raft node extracts the keys from the bytes, whereas a local archive uses the keys that Encode
// cached.
func TestCachedKeysMatchParsedKeys(t *testing.T) {
	records := archivetest.Records(1, 400)
	for i := range records {
		key := strings.Repeat("k", i%7) // one in seven has no key
		records[i].Fields = []evtlog.Field{evtlog.F(evtlog.KeyField, key), evtlog.F("pad", strings.Repeat("x", 3000))}
	}
	for _, c := range mustEncode(t, evtid.ID{}, records) {
		parsed, err := block.Parse(c.Data)
		if err != nil {
			t.Fatal(err)
		}
		want, err := parsed.Keys()
		got, _ := c.Keys()
		if err != nil || len(want) == 0 || !slices.Equal(got, want) {
			t.Errorf("the block up to %s has the keys %v, and its bytes %v, %v", c.Last, got, want, err)
		}
	}
}

func TestSelectEachKeepsOrderOfLargeBlocks(t *testing.T) {
	var records, want []evtlog.Record
	for n := 1; n <= 60; n++ {
		r := archivetest.Noise([]string{"ada", "bob"}[n%2], n, block.MaxBytes/4)
		records = append(records, r)
		if r.Key() == "ada" {
			want = append(want, r)
		}
	}
	var got []evtlog.Record
	parts := block.SelectEach(mustEncode(t, evtid.ID{}, records), archive.Range{To: evtid.Max, Key: "ada"})
	for r, err := range block.Records(parts, false) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, r)
	}
	if !same(got, want) {
		t.Errorf("got %d records that differ from the %d of the key", len(got), len(want))
	}
}

// The end of an atomic append is not marked, so plain records with the next IDs appear to belong to it.
func TestPlainRecordsDoNotSplitTheAtomicAppendBeforeThem(t *testing.T) {
	t.Parallel()
	large := evtlog.Record{Fields: []evtlog.Field{evtlog.F("v", strings.Repeat("x", 400<<10))}}
	manyFields := evtlog.Record{Fields: slices.Repeat([]evtlog.Field{evtlog.F("n", "")}, evtlog.MaxFields)}
	records := append([]evtlog.Record{large, large}, slices.Repeat([]evtlog.Record{manyFields}, 50)...)
	if err := wire.MintAtomic(new(evtid.Minter), time.Now().UnixMilli(), 0, records); err != nil {
		t.Fatal(err)
	}
	blocks, err := block.Encode("q/s", evtid.ID{}, records)
	if err != nil {
		t.Fatal(err)
	}
	if err := blocks[0].Check(); err != nil || blocks[0].Count < 2 {
		t.Errorf("the first block contains %d records: %v", blocks[0].Count, err)
	}
}

func TestADropOfAnotherVersionIsRejectedByName(t *testing.T) {
	data := block.Drop{Stream: feed}.Encode()
	data[3]++
	if _, err := block.ParseDrop(data); !errors.Is(err, archive.ErrRejected) || !strings.Contains(err.Error(), "same version of evtlog") {
		t.Error(err)
	}
}
