package entity_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// appendUntyped appends a record that eventTypes cannot decode.
func (p *process) appendUntyped(key string) evtlog.ID {
	p.t.Helper()
	id, err := p.stream.Key(key).Append(runtime.ForceAppend(wait.Context(p.t)), evtlog.F("data", `{"cents":500}`))
	check(p.t, err)
	return id
}

func (p *process) waitForDegraded(text string) {
	p.t.Helper()
	wait.For(p.t, "health to report "+text, func() bool {
		c := p.health()[0]
		return c.State == notice.Degraded && strings.Contains(c.Err.Error(), text)
	})
}

func (p *process) viewOfAllAccounts() *entity.View[account] {
	return entity.NewView(p.Entities, func(a *account, _ string, e event) { a.apply(e) })
}

func TestOnUndecodable(t *testing.T) {
	t.Parallel()
	replacement := []event{deposited{7}, withdrawn{2}}
	for name, c := range map[string]struct {
		seq, eventType, data string
		// returns and fails are the results of OnUndecodable.
		returns []event
		fails   error
		// balance applies if wantErr is empty.
		balance int
		wantErr string
	}{
		"no type, skipped":         {data: "{}"},
		"no type, replaced":        {data: "{}", returns: replacement, balance: 5},
		"no type, refused":         {data: "{}", fails: errors.New("unexpected"), wantErr: "unexpected"},
		"misspelt type, skipped":   {eventType: "deposit", data: "{}"},
		"unregistered replacement": {data: "{}", returns: []event{&deposited{5}}, wantErr: "OnUndecodable returned"},
		"newer type, skipped":      {seq: "1", eventType: "gifted", data: "{}", wantErr: "unknown event type"},
		"newer type, replaced":     {seq: "1", eventType: "gifted", data: "{}", returns: replacement, wantErr: "unknown event type"},
		"newer member, skipped":    {seq: "1", eventType: "deposited", data: `{"Note":1}`, wantErr: "must not skip"},
		"newer member, replaced":   {seq: "1", eventType: "deposited", data: `{"Note":1}`, returns: replacement, balance: 5},
		"low seq, skipped":         {seq: "0", eventType: "deposited", data: `{"Amount":5}`, wantErr: evtlog.ErrConflict.Error()},
		"high seq, skipped":        {seq: "9", eventType: "deposited", data: `{"Amount":5}`, wantErr: evtlog.ErrGap.Error()},
		"high seq, replaced":       {seq: "9", eventType: "deposited", data: `{"Amount":5}`, returns: replacement, balance: 5},
		"malformed seq, replaced":  {seq: "x", data: "{}", returns: replacement, balance: 5},
		"Apply panics":             {eventType: "poison", data: "{}", wantErr: "panic: poison"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rt := evtlogtest.Start(t, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
			stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName})
			var fields []evtlog.Field
			for _, f := range []evtlog.Field{evtlog.F("seq", c.seq), evtlog.F("type", c.eventType), evtlog.F("data", c.data)} {
				if f.Value != "" {
					fields = append(fields, f)
				}
			}
			id, err := stream.Key("ada").Append(t.Context(), fields...)
			check(t, err)
			p := startEntities(t, rt, stream, config{MaxActive: 1, OnUndecodable: func(evtlog.Record, error) ([]event, error) { return c.returns, c.fails }})
			if c.wantErr != "" {
				if err := p.stateError("ada"); err == nil || !strings.Contains(err.Error(), c.wantErr) {
					t.Fatalf("the error is %v, want %q", err, c.wantErr)
				}
				p.waitForDegraded(`key "ada" cannot be rebuilt at record ` + id.String())
				return
			}
			p.do("ada", deposit(100))
			p.evict()
			p.wantBalance("ada", c.balance+100)
			check(t, p.viewOfAllAccounts().Read(t.Context(), func(a account) {
				if a.Balance != c.balance+100 {
					t.Errorf("the view has the balance %d, want %d", a.Balance, c.balance+100)
				}
			}))
		})
	}
}

func TestABrokenKeyDegradesHealthUntilAnyProcessErasesIt(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{Archive: withBucket(t)}, config{})
	id := b.appendUntyped("bob")
	_ = a.stateError("bob")
	a.do("ada", deposit(1))
	a.waitForDegraded(`key "bob" cannot be rebuilt at record ` + id.String())
	_ = a.viewOfAllAccounts().Read(t.Context(), func(account) {})
	a.RestartRouter()
	a.waitForDegraded(`views cannot be rebuilt at record ` + id.String() + ` of key "bob" (the log names 1 more)`)

	b.erase("bob")
	wait.For(t, "health to recover", func() bool {
		stats, _ := a.stream.Admin().Entities()
		return stats.Broken == 0 && a.health()[0].State == notice.Ready
	})
}

func TestBrokenKeysAreLoggedOnceAndUpToALimit(t *testing.T) {
	t.Parallel()
	const keys, limit = 110, 100
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	t.Cleanup(func() { log.Close() })
	rt := evtlogtest.Start(t, runtime.Config{Logger: slog.New(slog.NewTextHandler(log, nil))})
	p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), config{})
	for n := range keys {
		p.appendUntyped(strconv.Itoa(n))
		for range 2 {
			_ = p.stateError(strconv.Itoa(n))
		}
	}
	if stats, _ := p.stream.Admin().Entities(); stats.Broken != limit || stats.FailedRebuilds != 2*keys {
		t.Errorf("the counters are %+v, want %d broken keys and %d failed rebuilds", stats, limit, 2*keys)
	}
	logged, err := os.ReadFile(log.Name())
	check(t, err)
	if n := strings.Count(string(logged), "entity cannot be rebuilt"); n != limit {
		t.Errorf("the log names %d keys, want %d", n, limit)
	}
}
