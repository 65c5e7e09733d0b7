package main

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestViewReportsLostRecordsOnce(t *testing.T) {
	t.Parallel()
	ctx, dir := wait.Context(t), t.TempDir()
	appendAndUpload(t, dir, 0, 2)
	dropOrders(t, dir)
	damageFirstObject(t, dir, 20)
	operator{t, []string{"--data", dir}}.run("archive repair --yes", true, "lost")

	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	noError(t, err)
	defer log.Close()
	rt, err := embedded.Start(ctx, dir, runtime.Config{Logger: slog.New(slog.NewTextHandler(log, nil))})
	noError(t, err)
	defer func() { _ = rt.Stop(context.Background()) }()
	accounts, err := entity.Start(ctx, openOrders(t, rt), entity.Config[int, deposit]{Apply: func(*int, deposit) {}})
	noError(t, err)
	view := entity.NewView(accounts, func(*int, string, deposit) {})
	for range 2 {
		noError(t, view.Read(ctx, func(int) {}))
	}
	logged, err := os.ReadFile(log.Name())
	noError(t, err)
	if n := strings.Count(string(logged), "view omits lost records"); n != 1 {
		t.Errorf("the loss was reported %d times: %s", n, logged)
	}
}
