package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

// openTerminal opens a pseudo-terminal. Output written to screen can be read from shown.
func openTerminal(t *testing.T) (screen *os.File, shown *bufio.Reader) {
	t.Helper()
	control, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = control.Close() })
	if err := unix.IoctlSetPointerInt(int(control.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(control.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	screen, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = screen.Close() })
	return screen, bufio.NewReader(control)
}

// Only a terminal gets colours, and none with NO_COLOR.
func TestColourIsUsedOnlyOnTerminal(t *testing.T) {
	table := func(a *app) error {
		return a.printList(nil, "CHECK\tSTATE\tDETAIL", func(w io.Writer) { fmt.Fprint(w, "redis\tok\treplies\nrole\tfailed\treplica\n") })
	}
	for _, noColour := range []string{"", "1"} {
		t.Setenv("NO_COLOR", noColour)
		screen, shown := openTerminal(t)
		a := &app{stdout: screen, output: "table"}
		if err := table(a); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"\x1b[1mCHECK  STATE   DETAIL\x1b[0m", "redis\x1b[32m  ok\x1b[0m      replies", "role \x1b[31m  failed\x1b[0m  replica"} {
			if noColour != "" {
				want = strings.NewReplacer("\x1b[0m", "", "\x1b[1m", "", "\x1b[31m", "", "\x1b[32m", "").Replace(want)
			}
			if line, err := shown.ReadString('\n'); err != nil || strings.TrimSpace(line) != want {
				t.Errorf("NO_COLOR=%q: %q, %v, want %q", noColour, line, err, want)
			}
		}
	}
	var out strings.Builder
	a := &app{stdout: &out, output: "table"}
	if err := table(a); err != nil || strings.Contains(out.String(), "\x1b") {
		t.Errorf("into a file: %q, %v", &out, err)
	}
}

func TestProgressLineIsShownAndCleared(t *testing.T) {
	t.Parallel()
	screen, shown := openTerminal(t)
	a := &app{stderr: screen}
	synctest.Test(t, func(*testing.T) {
		p := startProgress(a.stderr)
		p.setStatus("%d of %d letters are done", 3, 8)
		time.Sleep(progressInterval)
		synctest.Wait()
		p.stop()
	})
	if line, err := shown.ReadString(')'); err != nil || line != "\r\x1b[K3 of 8 letters are done (1s)" {
		t.Errorf("%q, %v", line, err)
	}
	fmt.Fprintln(screen, "ready")
	if line, err := shown.ReadString('\n'); err != nil || line != "\r\x1b[Kready\r\n" {
		t.Errorf("%q, %v", line, err)
	}
}

func TestImportShowsProgress(t *testing.T) {
	t.Parallel()
	const text = "1\r\n" + "invalid\r\n" // the import stops after a quarter of the input
	file, err := os.Open(writeFile(t, "events.jsonl", text))
	noError(t, err)
	defer file.Close()
	for want, in := range map[string]io.Reader{"appended 1 record, 25% of 0.0 MiB": file, "appended 1 record": strings.NewReader(text)} {
		screen, shown := openTerminal(t)
		synctest.Test(t, func(t *testing.T) {
			a := &app{stdin: in, stdout: slowWriter{}, stderr: screen}
			if err := a.appendLines(t.Context(), acceptingLog{}, recordjson.ParseEvent, time.Hour); err == nil {
				t.Error("the invalid line was accepted")
			}
		})
		fmt.Fprintln(screen)
		line, err := shown.ReadString('\n')
		noError(t, err)
		if line != "\r\x1b[K"+want+" (1s)\r\x1b[K\r\n" {
			t.Errorf("the terminal shows %q, want %q", line, want)
		}
	}
}

// slowWriter blocks until the status line has been updated once.
type slowWriter struct{}

func (slowWriter) Write(p []byte) (int, error) {
	<-time.After(progressInterval * 3 / 2)
	return len(p), nil
}

// acceptingLog accepts every append.
type acceptingLog struct{ eventLog }

func (acceptingLog) AppendBatch(_ context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	return make([]evtlog.Receipt, len(records)), nil
}

func TestNullDeviceIsNotATerminal(t *testing.T) {
	t.Parallel()
	null, err := os.Open(os.DevNull)
	noError(t, err)
	defer null.Close()
	if isTerminal(null) {
		t.Errorf("%s counts as a terminal", os.DevNull)
	}
}
