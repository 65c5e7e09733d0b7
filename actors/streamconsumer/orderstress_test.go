//go:build unix

package streamconsumer

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const drillRecords, drillKeys = 30_000, 200

// Two processes are killed and frozen in turn, while trims overtake the group and connections
// break. Both print to one pipe, which so has the true order of their calls.
func TestLongOrderSurvivesKillsAndFreezes(t *testing.T) {
	long.Test(t)
	t.Parallel()
	w, store := newWorld(t), newMemory()
	ids := w.appendKeys(drillRecords, drillKeys)
	w.serveLaggingGroups(store)
	in, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	var done atomic.Int64
	var checker sync.WaitGroup
	checker.Go(func() { checkOrder(t, in, &done) })
	progress := func() {
		target := min(done.Load()+500, drillRecords)
		wait.For(t, "more records are done", func() bool { return done.Load() >= target })
	}
	start := func() *exec.Cmd { return w.startChild(orderedName, drill, -1, out) }
	kill := func(c *exec.Cmd) { _, _ = c.Process.Kill(), c.Wait() }
	working := start()
	progress()
	standby := start()
	defer func() { kill(working); kill(standby); _ = out.Close(); checker.Wait(); _ = in.Close() }()
	round := 0
	for ; done.Load() < drillRecords; round++ {
		if round%2 == 0 {
			kill(working)
			progress()
			working = start()
		} else {
			_ = working.Process.Signal(syscall.SIGSTOP)
			progress()
			_ = working.Process.Signal(syscall.SIGCONT)
		}
		working, standby = standby, working
		if ahead := done.Load() + 1500; round%3 == 0 && ahead < drillRecords {
			w.archiveAndTrim(store, ids[ahead])
		}
		for _, id := range w.readerIDs() {
			w.server.Do("CLIENT", "KILL", "ID", id)
		}
		progress()
	}
	wait.For(t, "nothing is pending", func() bool { return w.allDone(ids[len(ids)-1]) })
	t.Logf("%d kills and freezes", round)
}

// checkOrder reads the lines of drillHandler, and counts the records that are done.
func checkOrder(t *testing.T, in io.Reader, count *atomic.Int64) {
	done, early := map[int]bool{}, 0
	for lines := bufio.NewScanner(in); lines.Scan(); {
		var word string
		var n int
		_, _ = fmt.Sscan(lines.Text(), &word, &n)
		switch {
		case word == "done":
			done[n] = true
			count.Store(int64(len(done)))
		case word == "begin" && n >= drillKeys && !done[n-drillKeys]:
			early++
		}
	}
	if early > 0 {
		t.Errorf("%d calls began before the previous record of their key was done", early)
	}
}
