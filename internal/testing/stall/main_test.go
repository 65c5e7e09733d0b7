//go:build tooltests && unix

package main

import (
	"errors"
	"os/exec"
	"slices"
	"testing"
)

func TestFrozenAndForeignProcessesAreLeftAlone(t *testing.T) {
	const table = "  1  0 Ss\n 10  1 Tl\n 11 10 Sl\n 12 10 Tl\n 13 12 R\n 20  1 S\n"
	if got := runningDescendants(table, 10); !slices.Equal(got, []int{11, 13}) {
		t.Errorf("got %v, want the running child and grandchild", got)
	}
}

func TestProgramIsStalledAndKeepsItsExitCode(t *testing.T) {
	// The program ends only when it is continued after a stall.
	err := run(exec.Command("sh", "-c", `trap "exit 7" CONT; while :; do sleep 0.05; done`))
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 7 {
		t.Errorf("got %v, want the exit code 7", err)
	}
}
