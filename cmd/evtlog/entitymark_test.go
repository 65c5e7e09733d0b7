package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestAppendToEntitiesMustBeForced(t *testing.T) {
	t.Parallel()
	running, backup, restored := t.TempDir(), filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "restored")
	rt, pay := startAccounts(t, running)
	_, err := pay("bob", 1)
	noError(t, err)
	wantExit(t, exitOK, "", "", "backup", "--data", running, "--to", backup)
	wantExit(t, exitOK, "", "", "restore", "--data", restored, "--from", backup, "--yes")
	for _, dir := range []string{running, restored} { // a running program receives the append over HTTP
		for _, lines := range []string{`{"cents":500}`, "1\n2\n"} {
			wantExit(t, exitFailed, "stream belongs to entities", lines, "append", "shop/orders", "--key", "bob", "--data", dir)
		}
		wantExit(t, exitOK, "EVT", `{"Amount":5}`, "append", "shop/orders", "--key", "bob", "--force", "--data", dir)
		wantExit(t, exitOK, "other appends are rejected", "", "stream", "info", "shop/orders", "--data", dir)
	}
	if balance, err := pay("bob", 1); balance != 6 {
		t.Errorf("the balance is %d, %v; want 6", balance, err)
	}

	unmark := []string{"stream", "configure", "shop/orders", "--unmark-entities", "--data", running}
	wantExit(t, exitUsage, "entities are running", "", unmark...)
	noError(t, rt.Stop(wait.Context(t)))
	wantExit(t, exitOK, "", "", append(unmark, "--dry-run")...)
	wantExit(t, exitFailed, "--force", "1", "append", "shop/orders", "--data", running)
	wantExit(t, exitOK, "", "", unmark...)
	wantExit(t, exitOK, "EVT", "1", "append", "shop/orders", "--data", running)

	wantExit(t, exitOK, "", "", "stream", "delete", "shop/orders", "--yes", "--data", restored)
	for range 2 { // the second append follows a restart
		wantExit(t, exitOK, "EVT", "1", "append", "shop/orders", "--data", restored)
	}
}

func TestDoctorNamesAKeyThatCannotBeRebuilt(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"", redistest.Start(t).URL()} {
		ctx, dir := wait.Context(t), t.TempDir()
		accounts, err := entity.Start(ctx, openOrders(t, startProgram(t, dir, url)), entity.Config[int, deposit]{Apply: func(*int, deposit) {}})
		noError(t, err)
		id := wantExit(t, exitOK, "EVT", `{"cents":500}`, "append", "shop/orders", "--key", "bob", "--force", "--data", dir)
		_, _, _ = accounts.State(ctx, "bob")
		target := "--data=" + dir
		if url != "" { // without access to the program
			target = "--redis=" + url
		}
		wait.For(t, "doctor "+target+" to name the record", func() bool {
			_, out, _ := cli(t, "", "doctor", target)
			return strings.Contains(out, `key "bob" cannot be rebuilt at record `+strings.TrimSpace(id))
		})
	}
}
