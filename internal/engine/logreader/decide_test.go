package logreader

import (
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// at returns the n-th ID; at(0) is the zero ID.
func at(n uint64) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	id, err := evtid.FromSnowflake(10 * n)
	if err != nil {
		panic(err)
	}
	return id
}

func TestDecidePage(t *testing.T) {
	tests := map[string]struct {
		cursor, to     uint64
		records, asked int
		last           uint64
		published      uint64
		want           Step
	}{
		"full page above the watermark":          {5, 9, 2, 2, 7, 5, YieldPage},
		"full page far above the watermark":      {5, 9, 2, 2, 7, 1, YieldPage},
		"full page that reaches the end":         {5, 7, 2, 2, 7, 5, YieldLast},
		"short page above the watermark":         {5, 9, 1, 2, 6, 5, YieldLast},
		"empty page above the watermark":         {5, 9, 0, 2, 0, 5, YieldLast},
		"full page, watermark above the cursor":  {5, 9, 2, 2, 7, 6, ReadArchive},
		"watermark inside the page":              {5, 9, 3, 3, 8, 7, ReadArchive},
		"watermark at the end of the window":     {5, 9, 2, 2, 7, 9, ReadArchive},
		"watermark beyond the window":            {5, 9, 2, 2, 7, 12, ReadArchive},
		"short page, watermark above the cursor": {5, 9, 1, 2, 9, 6, ReadArchive},
		"empty page, watermark above the cursor": {5, 9, 0, 2, 0, 6, ReadArchive},
		"nothing archived":                       {0, 9, 2, 2, 2, 0, YieldPage},
		"from the first record, watermark":       {0, 9, 2, 2, 2, 1, ReadArchive},
		"one record asked for, one given":        {5, 9, 1, 1, 6, 5, YieldPage},
		"one record asked for, the last of all":  {5, 6, 1, 1, 6, 5, YieldLast},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			facts := PageFacts{Cursor: at(tt.cursor), To: at(tt.to), Full: tt.records >= tt.asked, Last: at(tt.last), Published: at(tt.published)}
			if got := DecidePage(facts); got != tt.want {
				t.Errorf("DecidePage(%+v) = %s, want %s", facts, got, tt.want)
			}
		})
	}
}

func TestDecideBelow(t *testing.T) {
	tests := map[string]struct {
		after, high uint64
		published   uint64
		want        Step
	}{
		"nothing left of the window": {5, 5, 9, End},
		"nothing archived":           {5, 7, 0, End},
		"archived below the window":  {5, 7, 5, End},
		"archived inside the window": {5, 7, 6, ReadArchive},
		"archived above the window":  {5, 7, 9, ReadArchive},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			facts := BelowFacts{After: at(tt.after), High: at(tt.high), Published: at(tt.published)}
			if got := DecideBelow(facts); got != tt.want {
				t.Errorf("DecideBelow(%+v) = %s, want %s", facts, got, tt.want)
			}
		})
	}
}

func TestNeedsRemoved(t *testing.T) {
	for name, tt := range map[string]struct {
		facts redisOnlyFacts
		want  bool
	}{
		"the record at the cursor is gone":  {redisOnlyFacts{cursor: at(2)}, true},
		"the record at the cursor is there": {redisOnlyFacts{cursor: at(2), cursorFound: true}, false},
		"from the beginning":                {redisOnlyFacts{}, false},
		"a watermark is published":          {redisOnlyFacts{cursor: at(2), published: at(1)}, false},
	} {
		if got := needsRemoved(tt.facts); got != tt.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestGapBefore(t *testing.T) {
	tests := map[string]struct {
		facts redisOnlyFacts
		to    evtid.ID
		gone  bool
	}{
		"nothing is known to have left":                      {redisOnlyFacts{cursor: at(2), to: at(9), first: at(5)}, evtid.ID{}, false},
		"removed up to the cursor":                           {redisOnlyFacts{cursor: at(2), to: at(9), first: at(5), removed: at(2)}, evtid.ID{}, false},
		"removed above the cursor":                           {redisOnlyFacts{cursor: at(2), to: at(9), first: at(5), removed: at(4)}, at(4), true},
		"page begins below the bound":                        {redisOnlyFacts{cursor: at(2), to: at(9), first: at(3), removed: at(7)}, at(3).Prev(), true},
		"page begins at the next id":                         {redisOnlyFacts{cursor: at(3).Prev(), to: at(9), first: at(3), removed: at(7)}, evtid.ID{}, false},
		"page is empty":                                      {redisOnlyFacts{cursor: at(2), to: at(9), removed: at(4)}, at(4), true},
		"removed beyond the window":                          {redisOnlyFacts{cursor: at(2), to: at(9), removed: at(12)}, at(9), true},
		"the record at the cursor is there":                  {redisOnlyFacts{cursor: at(2), to: at(9), first: at(5), cursorFound: true}, evtid.ID{}, false},
		"the record at the cursor is there, watermark above": {redisOnlyFacts{cursor: at(2), to: at(9), first: at(5), cursorFound: true, published: at(8)}, evtid.ID{}, false},
		"from the beginning":                                 {redisOnlyFacts{to: at(9), first: at(5)}, evtid.ID{}, false},
		"from the beginning, archived elsewhere":             {redisOnlyFacts{to: at(9), first: at(5), published: at(8), removed: at(4)}, at(4), true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			to, gone := gapBefore(tt.facts)
			if gone != tt.gone || gone && to != tt.to {
				t.Errorf("gapBefore(%+v) = %s, %t; want %s, %t", tt.facts, to, gone, tt.to, tt.gone)
			}
		})
	}
}

// Rest returns the part of a range that remains after the records in (3, 5] have been read.
func TestRest(t *testing.T) {
	for _, c := range []struct {
		r, want archive.Range
		done    bool
	}{
		{archive.Range{}, archive.Range{After: at(5)}, false},
		{archive.Range{After: at(3), To: at(9)}, archive.Range{After: at(5), To: at(9)}, false},
		{archive.Range{To: at(5)}, archive.Range{After: at(5), To: at(5)}, true},
		{archive.Range{After: at(1), Reverse: true}, archive.Range{After: at(1), To: at(3), Reverse: true}, false},
		{archive.Range{After: at(3), Reverse: true}, archive.Range{After: at(3), To: at(3), Reverse: true}, true},
	} {
		if got, done := c.r.Rest(at(3), at(5)); got != c.want || done != c.done {
			t.Errorf("%+v leaves %+v, %t", c.r, got, done)
		}
	}
	if _, done := (archive.Range{Reverse: true}).Rest(evtid.ID{}, at(5)); !done {
		t.Error("nothing is left before the first record")
	}
}
