package main

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"testing"
)

// asProgram in the environment makes the test binary be the program: the example starts its
// own executable for the consumer.
const asProgram = "EVTLOG_LATEGROUP_IS_THE_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func TestLateGroup(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"-o", "json"}, {"-o", "json", "--plain"}} {
		var out, progress bytes.Buffer
		cmd := exec.Command(os.Args[0], args...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), asProgram+"=1"), &out, &progress
		if err := cmd.Run(); err != nil {
			t.Fatalf("%v: %v %s%s", args, err, &out, &progress)
		}
		var r report
		if err := json.Unmarshal(out.Bytes(), &r); err != nil {
			t.Fatal(err)
		}
		if r != (report{Appended: records, Trimmed: records - kept, Handled: records, InOrder: true}) {
			t.Errorf("%v: %+v", args, r)
		}
	}
}
