package privateredis

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The files of withRecords.
const (
	baseFile = "appendonly.aof.2.base.aof"
	incrFile = "appendonly.aof.2.incr.aof"
)

// withRecords returns a running Redis with the records 1 and 2 in its base file, and 3 to 5 in its increment.
func withRecords(t *testing.T) *directory {
	d := newDirectory(t)
	d.start()
	d.add(1, 2)
	d.must(d.redis.Purge(wait.Context(t)))
	d.add(3, 5)
	return d
}

func (d *directory) edit(name string, change func(string) string) {
	d.t.Helper()
	content, _ := os.ReadFile(d.path(dataName, name)) // the file may be new
	d.must(os.WriteFile(d.path(dataName, name), []byte(change(string(content))), 0o600))
}

func (d *directory) extend(name, text string) {
	d.t.Helper()
	d.edit(name, func(s string) string { return s + text })
}

func (d *directory) replace(name, text, by string) {
	d.t.Helper()
	d.edit(name, func(s string) string { return strings.Replace(s, text, by, 1) })
}

func (d *directory) remove(name string) { d.t.Helper(); d.must(os.Remove(d.path(dataName, name))) }

// runRemedy runs the command at the end of an error.
func (d *directory) runRemedy(err error) {
	d.t.Helper()
	_, remedy, _ := strings.Cut(err.Error(), "run: ")
	if out, err := exec.Command("sh", "-c", remedy).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", remedy, err, out)
	}
}

func TestPowerCutLosesNoAcknowledgedRecord(t *testing.T) {
	t.Parallel()
	const next = "appendonly.aof.3.incr.aof"
	for name, cut := range map[string]func(d *directory){
		"a missing manifest": func(d *directory) { d.remove(manifestName) },
		"a manifest of zero bytes": func(d *directory) {
			d.edit(manifestName, func(s string) string { return string(make([]byte, len(s))) })
		},
		"a manifest of half a line": func(d *directory) { d.edit(manifestName, func(s string) string { return s[:len(s)-20] }) },
		"a rewrite at its start":    func(d *directory) { d.extend(next, "") },
		"a rewrite before its manifest": func(d *directory) {
			d.extend(manifestName, "file "+next+" seq 3 type i\n")
			d.replace(incrFile, xadd(5), "")
			d.extend(next, xadd(5))
			d.extend("appendonly.aof.3.base.aof", "leftover")
			d.extend("../temp-rewriteaof-7.aof", "leftover")
		},
		"a rewrite after its manifest": func(d *directory) {
			d.replace(manifestName, "type b\n", "type b\nfile appendonly.aof.1.incr.aof seq 1 type h\n")
			d.extend("appendonly.aof.1.incr.aof", "leftover")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := withRecords(t)
			d.crash()
			cut(d)
			d.start()
			d.wantLength(":5")
			if left := d.holders("leftover"); left != nil {
				t.Errorf("%s remain", left)
			}
		})
	}
}

func TestUnfinishedWriteIsCutOffAndKept(t *testing.T) {
	t.Parallel()
	for name, tail := range map[string]string{
		"zero bytes":         strings.Repeat("\x00", 512),
		"garbage":            "\x89PNG\r\n*3\r\nnoise",
		"half a transaction": command("MULTI") + xadd(6) + xadd(7)[:30],
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := withRecords(t)
			d.crash()
			d.extend(incrFile, tail)
			d.start()
			d.wantLength(":5")
			kept := d.holders(tail)
			if len(kept) != 1 || !strings.Contains(kept[0], tailPrefix) || !d.logged(kept[0]) {
				t.Errorf("the tail is in %q, and the log lacks its copy", kept)
			}
		})
	}
}

func TestServerThatDiesInAWriteComesBack(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.extend(incrFile, "\x00\x00\x00")
	d.do("SHUTDOWN")
	wait.For(t, "the server with its data", func() bool { return d.do("XLEN", orders) == ":5" })
}

func TestFirstStartThatEndsBeforeItsManifest(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.must(os.MkdirAll(d.path(dataName), 0o700))
	d.extend("appendonly.aof.1.base.aof", "")
	d.start()
}

// damages may each have cost an acknowledged record.
var damages = map[string]struct {
	do    func(d *directory)
	cause string
	// left is the stream's length after the remedy for a crash.
	left string
}{
	"a missing base":      {func(d *directory) { d.remove(baseFile) }, baseFile + " is missing", ":0"},
	"a missing increment": {func(d *directory) { d.remove(incrFile) }, incrFile + " is missing", ":0"},
	"a short base":        {func(d *directory) { d.edit(baseFile, func(s string) string { return s[:len(s)-3] }) }, baseFile + " is damaged", ":0"},
	"a hole":              {func(d *directory) { d.replace(incrFile, xadd(4), string(make([]byte, len(xadd(4))))) }, "commands follow", ":3"},
	"an older manifest":   {func(d *directory) { d.extend("appendonly.aof.3.incr.aof", xadd(5)) }, "manifest lacks", ":0"},
	"no manifest in a rewrite": {func(d *directory) {
		d.remove(manifestName)
		d.extend("appendonly.aof.3.base.aof", xadd(1))
	}, "manifest is missing", ":0"},
}

func TestDamageAfterACrashNamesTheCauseAndACommandThatHelps(t *testing.T) {
	t.Parallel()
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := withRecords(t)
			d.archive(5) // the damaged part may have had a sixth
			d.crash()
			damage.do(d)
			wantError(t, d.tryStart(), damage.cause)
			wantError(t, Retire(t.Context(), d.Config), damage.cause)
			d.runRemedy(d.tryStart())
			d.start()
			d.wantLength(damage.left)
		})
	}
}

func TestDamageAfterAStopIsHarmlessOnceAllIsArchived(t *testing.T) {
	t.Parallel()
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := withRecords(t)
			d.archive(4)
			d.stop()
			damage.do(d)
			wantError(t, d.tryStart(), "the archive lacks records of shop/orders")
			d.archive(5)
			d.start()
			d.wantLength(":0")
		})
	}
}

func TestRecordOfTheLastStopIsNotTakenForAnUnfinishedWrite(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.stop()
	d.replace(incrFile, xadd(5), string(make([]byte, len(xadd(5)))))
	wantError(t, d.tryStart(), id(5).String()+" of shop/orders has disappeared")
}

func TestFilesOfANewerServer(t *testing.T) {
	t.Parallel()
	d := withRecords(t)
	d.stop()
	d.extend(baseFile, command("XFUTURE", "secret"))
	err := d.tryStart()
	wantError(t, err, "command 'XFUTURE'")
	if strings.Contains(err.Error(), "secret") {
		t.Errorf("the error has a value: %v", err)
	}
	d.archive(5)
	d.start()
	d.wantLength(":0")
}

func TestAnotherRedisTakesOverOnlyFromArchivedFiles(t *testing.T) {
	t.Parallel()
	takeOvers := map[string]func(d *directory) error{
		"the user's": func(d *directory) error { return Retire(wait.Context(d.t), d.Config) },
		"the stand-in": func(d *directory) error {
			cfg := d.Config
			cfg.StandIn = true
			r, err := Start(wait.Context(d.t), cfg)
			if err != nil {
				return err
			}
			return r.Stop()
		},
	}
	for name, takeOver := range takeOvers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := withRecords(t)
			d.do("XADD", "emq:{shop}:stream:theirs", "*", "a", "b")
			d.crash()
			wantError(t, takeOver(d), "the archive lacks records of shop/orders, shop/theirs.")
			d.archive(5)
			wantError(t, takeOver(d), "the archive lacks records of shop/theirs.")

			d.start()
			d.wantLength(":5")
			d.do("DEL", "emq:{shop}:stream:theirs")
			d.crash()
			d.must(takeOver(d))
			if left := d.holders(value(5)); left != nil {
				t.Errorf("%s remain", left)
			}
			d.start()
			d.wantLength(":0")
		})
	}
}
