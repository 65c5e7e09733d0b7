//go:build unix

package privateredis

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestContextThatEndsDuringTheVersionCheckIsTheError(t *testing.T) {
	program := filepath.Join(t.TempDir(), "redis-server")
	if err := os.WriteFile(program, []byte("#!/bin/sh\n: > \"$0.began\"\nexec sleep 3600\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("EVTLOG_REDIS_SERVER", program)
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		_, err := findProgram(ctx)
		result <- err
	}()
	wait.For(t, "the start of the program", func() bool {
		_, err := os.Stat(program + ".began")
		return err == nil
	})
	cancel()
	if err := wait.Receive(t, "the result", result); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want the error of the context", err)
	}
}
