package main

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"
)

// Each release of the configuration starts on the same directory.
func TestAPushWaitsForItsDelay(t *testing.T) {
	t.Parallel()
	for kind, env := range redisKinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			dir, worker := t.TempDir(), startPushWorker(t, env)
			withDelay := func(delay string) []string {
				return each(worker.env, func(v string) string { return strings.Replace(v, "group: mail", "group: mail, delay: "+delay, 1) })
			}
			s := serveData(t, dir, withDelay("1d"))
			s.post(t, 0, 3)
			expectThreeWaiting(t, s.redisURL())
			noError(t, s.end(syscall.SIGTERM))

			out, err := dataCommand(t, dir, worker.env).CombinedOutput()
			if err == nil || !strings.Contains(string(out), "has a delay of 24h") || !strings.Contains(string(out), `write "delay: 0s"`) {
				t.Errorf("serve without the delay ends with %v:\n%s", err, out)
			}
			out, err = dataCommand(t, dir, withDelay("-1ns"), "--check").CombinedOutput() // the value of runtime.NoDelay
			if err == nil || !strings.Contains(string(out), "must not be negative") {
				t.Errorf("serve with a negative delay ends with %v:\n%s", err, out)
			}
			if pushes := worker.await(t); len(pushes) > 0 {
				t.Fatalf("these records were pushed early: %v", pushes)
			}

			s = serveData(t, dir, withDelay("200ms"))
			worker.await(t, 0, 1, 2)
			noError(t, s.end(syscall.SIGTERM))

			noError(t, serveData(t, dir, withDelay("0s")).end(syscall.SIGTERM))
			if at := storedPosition(t, dir); at.DelayMS != 0 {
				t.Errorf("the delay has not ended: %+v", at)
			}
		})
	}
}

// expectThreeWaiting checks what the commands show of the group "mail".
func expectThreeWaiting(t *testing.T, redisURL string) {
	t.Helper()
	var group groupView
	out := wantExit(t, exitOK, "", "", "group", "info", "shop/orders", "mail", "-o", "json", "--redis", redisURL)
	noError(t, json.Unmarshal([]byte(out), &group))
	if want := (delayView{MS: 86_400_000, NotDue: 3, Exact: true}); group.Delay != want || group.Lag.Entries != 0 || len(group.Members) != 1 {
		t.Errorf("group info prints %s", out)
	}
	for _, command := range []string{"group info shop/orders mail", "doctor"} {
		_, out, _ := cli(t, "", append(strings.Fields(command), "--redis", redisURL)...)
		if !strings.Contains(out, "3 records wait for the delay of 24h") {
			t.Errorf("%s prints:\n%s", command, out)
		}
	}
}

// The stand-in begins empty, so the waiting records are only in the archive, which the commands lack.
func TestCommandsSayWhyTheyCannotCountTheWaitingRecords(t *testing.T) {
	t.Parallel()
	dir, worker := t.TempDir(), startPushWorker(t, nothingInstalled)
	env := each(worker.env, func(v string) string { return strings.Replace(v, "group: mail", "group: mail, delay: 1d", 1) })
	s := serveData(t, dir, env)
	s.post(t, 0, 3)
	noError(t, s.end(syscall.SIGTERM))

	s = serveData(t, dir, env)
	for _, command := range []string{"group ls shop/orders", "group info shop/orders mail", "doctor"} {
		_, out, _ := cli(t, "", append(strings.Fields(command), "--redis", s.redisURL())...)
		for _, want := range []string{"at least 0 records wait", "no archive of the stream", "--archive or --nodes"} {
			if !strings.Contains(out, want) {
				t.Errorf("%s does not print %q:\n%s", command, want, out)
			}
		}
	}
	noError(t, s.end(syscall.SIGTERM))
}
