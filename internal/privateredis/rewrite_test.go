package privateredis

import (
	"os"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

func (d *directory) wantGone(n int) {
	d.t.Helper()
	if left := d.holders(value(n)); left != nil {
		d.t.Errorf("record %d is in %s", n, left)
	}
}

func (d *directory) age(path string, by time.Duration) {
	d.t.Helper()
	d.must(os.Chtimes(path, time.Time{}, time.Now().Add(-by)))
}

// The trimmed records share their block in the server's memory with one that stays.
func TestPurgeRemovesTheBytesOfTrimmedRecords(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.crash()
	d.extend(incrFile, value(2))
	d.start()
	d.do("SAVE")
	d.do("XTRIM", orders, "MINID", entry(5))
	d.must(d.redis.Purge(wait.Context(t)))
	for n := 1; n <= 4; n++ {
		d.wantGone(n)
	}
	d.stop()
	d.start()
	d.wantLength(":1")
}

func TestPurgeDoesNotCountARewriteThatBeganEarlier(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	var calls sync.WaitGroup
	for n := 1; n <= 4; n++ {
		d.do("BGREWRITEAOF")
		d.do("XTRIM", orders, "MINID", entry(n+1))
		calls.Go(func() {
			if err := d.redis.Purge(wait.Context(t)); err != nil {
				t.Error(err)
			}
			d.wantGone(n)
		})
	}
	calls.Wait()
}

func TestStartFinishesAPurgeThatACrashHasInterrupted(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.do("XTRIM", orders, "MINID", entry(5))
	d.crash()
	d.start()
	d.wantGone(4)
}

func TestOldFilesAreRewrittenAndOldCopiesRemoved(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.do("XTRIM", orders, "MINID", entry(5))
	old, young := d.path(tailPrefix+"old"), d.path(tailPrefix+"young")
	d.must(os.WriteFile(old, []byte(value(4)), 0o600))
	d.must(os.WriteFile(young, nil, 0o600))
	d.redis.server.tend(wait.Context(t), false)
	if len(d.holders(value(4))) != 2 {
		t.Error("young files were changed")
	}
	d.age(old, 2*keepTails)
	d.age(d.path(dataName, baseFile), 2*rewriteEvery)
	d.redis.server.tend(wait.Context(t), false)
	d.wantGone(4)
	if _, err := os.Stat(young); err != nil {
		t.Error(err)
	}
}

func TestRewriteKeepsPendingEntriesAndTheTopOfAnEmptyStream(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.do("XGROUP", "CREATE", orders, "g", "0")
	d.do("XREADGROUP", "GROUP", "g", "m", "COUNT", "1", "STREAMS", orders, ">")
	d.do("XCLAIM", orders, "g", "m", "0", entry(1), "RETRYCOUNT", "7")
	d.do("XADD", "empty", "MAXLEN", "0", entry(9), "a", "b")
	d.must(d.redis.Purge(wait.Context(t)))
	d.stop()
	d.start()
	if got := d.do("EVAL", "return redis.call('XPENDING', KEYS[1], 'g', '-', '+', 1)[1][4]", "1", orders); got != ":7" {
		t.Errorf("the deliveries: %s", got)
	}
	if got := d.do("XADD", "empty", entry(9), "a", "b"); got == entry(9) {
		t.Error("the id was accepted again")
	}
}
