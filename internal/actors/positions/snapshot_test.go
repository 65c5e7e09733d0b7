package positions

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// ids returns n ascending ids.
func ids(t *testing.T, n int) []evtid.ID {
	first, err := evtid.Before(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	if err != nil {
		t.Fatal(err)
	}
	list := []evtid.ID{first}
	for len(list) < n {
		list = append(list, list[len(list)-1].Next())
	}
	return list
}

func TestEveryPrefixOfLargeSnapshotIsValid(t *testing.T) {
	id := ids(t, 2000)
	var unfinished []redislog.Unfinished
	for _, id := range id {
		unfinished = append(unfinished, redislog.Unfinished{ID: id, Attempts: 1, Member: strings.Repeat("m", 128)})
	}
	small := redislog.Position{Read: id[1999], Unfinished: unfinished[:1]}
	s := snapshot{Groups: map[string]redislog.Position{"small": small}}
	for i := range 7 {
		s.Groups[strconv.Itoa(i)] = redislog.Position{Read: id[1999], Unfinished: unfinished}
	}
	records, err := s.encode(id[0])
	if err != nil {
		t.Fatal(err)
	}
	var decoded snapshot
	for i, record := range records { // an interrupted append leaves any prefix
		if err := evtlog.CheckSize(record.Fields); err != nil {
			t.Fatal(err)
		}
		decoded, err = decodeSnapshot(records[:i+1])
		if err != nil {
			t.Fatal(err)
		}
		for group, whole := range s.Groups {
			at, found := decoded.Groups[group]
			if !found || !slices.Equal(at.Unfinished, whole.Before(at.Read.Next()).Unfinished) {
				t.Errorf("after %d records, group %s has read up to %s and lists %d records", i+1, group, at.Read, len(at.Unfinished))
			}
		}
	}
	if len(records) != 3 || !decoded.matches(s.Groups) {
		t.Errorf("%d records list %d unfinished records, want 3 and %d", len(records), decoded.countUnfinished(), s.countUnfinished())
	}
}

func TestASnapshotRemembersTheLastDeletedGroups(t *testing.T) {
	id := ids(t, maxDeleted+2)
	var s snapshot
	for i := range maxDeleted + 1 {
		s = s.next(id[i], nil, []string{strconv.Itoa(i)})
	}
	s = s.next(id[maxDeleted+1], map[string]redislog.Position{"7": {}}, nil)
	if names := slices.Collect(maps.Keys(s.Deleted)); len(names) != maxDeleted-1 || slices.Contains(names, "0") || slices.Contains(names, "7") {
		t.Errorf("it has %v, but must lack the oldest one and the one that exists again", names)
	}
	if got := s.deletedSince(id[maxDeleted-1]); !slices.Equal(got, []string{strconv.Itoa(maxDeleted)}) {
		t.Errorf("a Redis from before the last deletion loses %v", got)
	}
	if got := s.deletedSince(evtid.ID{}); len(got) > 0 {
		t.Errorf("a wiped Redis loses its new groups %v", got)
	}
}
