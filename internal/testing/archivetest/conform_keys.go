package archivetest

import (
	"errors"
	"slices"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

func (c *conform) wantKeys(prefix, after string, limit int, want ...string) {
	c.Helper()
	if got, err := c.a.Keys(c.ctx, c.stream, prefix, after, limit); err != nil || !slices.Equal(got, want) {
		c.Fatalf("Keys(prefix %q, after %q, limit %d) = %q, %v; want %q", prefix, after, limit, got, err, want)
	}
}

// appendKeys appends one record for each key, numbered from first, in one call.
func (c *conform) appendKeys(first int, keys ...string) {
	c.Helper()
	var prev evtid.ID
	if first > 1 {
		prev = ID(first - 1)
	}
	records := Records(first, first+len(keys)-1)
	for i, key := range keys {
		records[i] = Keyed(key, first+i, first+i)[0]
	}
	c.append(prev, records)
}

func (c *conform) forget(through map[string]evtid.ID) {
	c.Helper()
	if err := c.a.Forget(c.ctx, c.stream, through); err != nil {
		c.Fatalf("Forget(%v): %v", through, err)
	}
}

func (c *conform) listKeys() {
	c.wantKeys("", "", 9)
	c.appendInto(c.stream+"x", evtid.ID{}, Keyed("of another stream", 1, 1))
	c.appendKeys(1, "b/2", "a", "\xff", "b", "a")
	c.wantKeys("", "", archive.MaxKeys, "a", "b", "b/2", "\xff")
	c.drop(archive.Floor{Dropped: ID(3)})
	c.appendKeys(6, "c", "b/1", "b")
	c.append(ID(8), Records(9, 9))
	c.wantKeys("", "", 3, "a", "b", "b/1")
	c.wantKeys("", "b/1", 3, "b/2", "c", "\xff")
	c.wantKeys("", "\xff", 3)
	c.wantKeys("b", "a", 9, "b", "b/1", "b/2")
	c.wantKeys("b", "b", 1, "b/1")
	c.wantKeys("b", "bb", 9)
	c.wantKeys("\xff", "", 9, "\xff")
	for _, limit := range []int{0, archive.MaxKeys + 1} {
		if _, err := c.a.Keys(c.ctx, c.stream, "", "", limit); !errors.Is(err, archive.ErrRejected) {
			c.Fatalf("Keys with the limit %d: %v", limit, err)
		}
	}
}

func (c *conform) expiredKeys() {
	c.appendKeys(1, "a", "b", "c", "d")
	c.drop(archive.Floor{Deleted: ID(1)})
	c.appendKeys(5, "c", "e")
	c.drop(archive.Floor{Deleted: ID(4)})
	c.wantKeys("", "", 2, "c", "e")
	c.drop(archive.Floor{Deleted: ID(6)})
	c.wantKeys("", "", 2)
	c.appendKeys(7, "b")
	c.wantKeys("", "", 2, "b")
}

func (c *conform) forgottenKeys() {
	c.appendKeys(1, "erased", "kept", "erased", "reused")
	c.drop(archive.Floor{Dropped: ID(4)})
	c.appendKeys(5, "reused")
	for range 2 {
		c.forget(map[string]evtid.ID{"erased": ID(3), "reused": ID(4), "unknown": ID(4), "kept": {}})
		c.wantKeys("", "", 9, "kept", "reused")
	}
	c.appendKeys(6, "erased") // also makes Spans wait for a lagging node
	c.wantKeys("", "", 9, "erased", "kept", "reused")
	for key, id := range map[string]evtid.ID{"erased": ID(6), "kept": ID(2), "reused": ID(5)} {
		c.wantSpans(archive.Range{Key: key, AtLeast: ID(6)}, 9, archive.Span{First: id, Last: id})
	}
}

func (c *conform) collidingKeys() {
	const kept, erased = "k1077278", "k809937"
	if block.HashKey(kept) != block.HashKey(erased) {
		c.Fatalf("%q and %q must have the same hash", kept, erased)
	}
	c.appendKeys(1, erased, kept, erased)
	c.wantKeys("", "", 9, kept, erased)
	c.wantRange(c.stream, archive.Range{Key: kept}, Keyed(kept, 2, 2))
	c.drop(archive.Floor{Dropped: ID(3)})
	for range 2 {
		c.forget(map[string]evtid.ID{erased: ID(3)})
		c.wantKeys("", "", 9, kept)
		c.wantSpans(archive.Range{Key: kept, After: ID(2).Prev(), To: ID(2)}, 9, archive.Span{First: ID(2), Last: ID(2)})
	}
}
