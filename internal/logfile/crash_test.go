package logfile

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// children are what the test binary does if it was started as a child.
var children = map[string]func(path string) error{"append": appendForEver}

func addChild(role string, run func(path string) error) bool {
	children[role] = run
	return true
}

func startChild(role, path string) *exec.Cmd {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "EVTLOG_VOLUME_CHILD="+role, "EVTLOG_VOLUME_PATH="+path)
	cmd.Stderr = os.Stderr
	return cmd
}

const crashStreams = 3

func crashStream(n int) evtlog.StreamName { return evtlog.StreamName("crash/s" + strconv.Itoa(n)) }

// appendForEver appends to several streams at once, each after its last archived record.
// It prints "<stream> <record>" after each append that was acknowledged.
func appendForEver(path string) error {
	v, err := Open(path)
	if err != nil {
		return err
	}
	fmt.Println("open")
	var out sync.Mutex
	errs := make(chan error)
	for i := range crashStreams {
		go func() {
			w, err := v.Watermark(context.Background(), crashStream(i))
			for at := number(w.UnixMilli(), w.IsZero()); err == nil; {
				next := at + 1 + (at+i)%50
				if _, err = v.Append(context.Background(), crashStream(i), id(at), archivetest.Records(at+1, next)); err == nil {
					out.Lock()
					fmt.Println(i, next)
					out.Unlock()
				}
				at = next
			}
			errs <- err
		}()
	}
	return <-errs
}

// number is the inverse of id.
func number(millis int64, zero bool) int {
	if zero {
		return 0
	}
	return int(millis - id(1).UnixMilli() + 1)
}

// Everything that was acknowledged before a SIGKILL is there after it, and nothing
// else but what was being written. EVTLOG_KILLS sets the number of kills.
func TestKilledWriter(t *testing.T) {
	t.Parallel()
	kills := 10
	if s := os.Getenv("EVTLOG_KILLS"); s != "" {
		kills, _ = strconv.Atoi(s)
	}
	path := filepath.Join(t.TempDir(), "archive.db")
	acked := make([]int, crashStreams)
	total := 0
	for round := range kills {
		cmd := startChild("append", path)
		stdout, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		var kill *time.Timer
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			// A slow disk may acknowledge nothing in that time, so the last round waits for an append.
			if kill == nil && (round < kills-1 || lines.Text() != "open") {
				kill = time.AfterFunc(rand.N(60*time.Millisecond), func() { _ = cmd.Process.Kill() })
			}
			var stream, n int
			if _, err := fmt.Sscan(lines.Text(), &stream, &n); err == nil {
				acked[stream] = n
				total++
			} else if lines.Text() != "open" {
				t.Errorf("round %d: %s", round, lines.Text())
			}
		}
		_ = cmd.Wait()
		v, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		for i, n := range acked {
			w, err := v.Watermark(t.Context(), crashStream(i))
			last := number(w.UnixMilli(), w.IsZero())
			if err != nil || last < n {
				t.Fatalf("round %d: stream %d was acknowledged up to %d, has %d: %v", round, i, n, last, err)
			}
			wantHolds(t, v, crashStream(i), last)
		}
		verify(t, v)
		if err := v.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if total == 0 {
		t.Error("nothing was acknowledged before any of the kills")
	}
	t.Logf("%d appends were acknowledged before %d kills", total, kills)
}
