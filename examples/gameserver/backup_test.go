package main

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestRoundContinuesOnABackupTakenDuringPlay(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	run := func(program string, args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s %v: %v: %s", program, args, err, out)
		}
	}
	command, backup, restored := filepath.Join(t.TempDir(), "evtlog"), filepath.Join(t.TempDir(), "backup"), t.TempDir()
	run("go", "build", "-ldflags=-w", "-o", command, "../../cmd/evtlog")

	dir := directoryWithARound(t)
	original := start(t, "-data", dir)
	var acknowledged atomic.Int64
	var playing sync.WaitGroup
	defer playing.Wait()
	defer original.Kill()
	playing.Go(func() {
		for {
			if status, _ := original.Do(guess(fmt.Sprint("p", acknowledged.Load()), near), ""); status != http.StatusOK {
				return
			}
			acknowledged.Add(1)
		}
	})
	wait.For(t, "ten guesses", func() bool { return acknowledged.Load() >= 10 })
	before := acknowledged.Load()
	run(command, "backup", "--data", dir, "--to", backup)
	after := acknowledged.Load()
	wait.For(t, "a guess after the backup", func() bool { return acknowledged.Load() > after })
	original.Kill()

	run(command, "restore", "--from", backup, "--data", restored, "--yes")
	s := start(t, "-data", restored)
	call[verdict](t, s, guess("p0", near)) // a retry, which must not count again
	call[verdict](t, s, guess("ada", secret))
	wait.For(t, "the message to the former leader", func() bool { return call[player](t, s, "GET /players/p0").Beaten.By == "ada" })

	got, _ := replayed(t, s)
	want := []string{"opened " + secret}
	for n := range max(int(before), len(got)-3) {
		want = append(want, fmt.Sprint("scored p", n, " ", near))
	}
	want = append(want, "scored ada "+secret, "settled ada")
	if !slices.Equal(got, want) {
		t.Errorf("the round is %q, want %q", got, want)
	}
}
