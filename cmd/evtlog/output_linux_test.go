package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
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
		p := a.startProgress()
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
