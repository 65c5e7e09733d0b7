package game

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func code(t *testing.T, s string) Code {
	t.Helper()
	c, err := ParseCode(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestScore(t *testing.T) {
	t.Parallel()
	secret := code(t, "🍎 🍋 🍇 🍉 🍒 🥝")
	for _, c := range []struct {
		guess string
		want  int
	}{
		{"🍎 🍋 🍇 🍉 🍒 🥝", Crack},
		{"🍍 🥥 🌶 🌽 🍄 🥕", 0},
		{"🍎 🥥 🌶 🌽 🍄 🥕", 100},
		{"🥥 🍎 🌶 🌽 🍄 🥕", 80},
		{"🥥 🌶 🌽 🍄 🥕 🍎", 0}, // found at distance 5
		{"🍋 🍎 🍇 🍉 🍒 🥝", 560},
		{"🥝 🍒 🍉 🍇 🍋 🍎", 2*0 + 2*40 + 2*80},
	} {
		if got := Score(secret, code(t, c.guess)); got != c.want {
			t.Errorf("%s scores %d, want %d", c.guess, got, c.want)
		}
	}
}

func TestParseCodeRefuses(t *testing.T) {
	for _, s := range []string{"", "🍎", "🍎 🍎 🍇 🍉 🍒 🥝", "🍎 🍋 🍇 🍉 🍒 x", "🍎 🍋 🍇 🍉 🍒 🥝 🍍"} {
		if c, err := ParseCode(s); err == nil {
			t.Errorf("%q was read as %v", s, c)
		}
	}
}

// played is a game on a server of its own, with an archive.
type played struct {
	*Game
	rt    *runtime.Runtime
	store *volume.Volume
}

func play(t *testing.T, srv *redistest.Server, file string) played {
	t.Helper()
	ctx := wait.Context(t)
	store, err := volume.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	g := New(Options{Archive: store, Hot: 10})
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: srv.URL()}})
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Start(ctx, rt); err != nil {
		t.Fatal(err)
	}
	return played{Game: g, rt: rt, store: store}
}

func (p played) end(t *testing.T) {
	t.Helper()
	if err := p.rt.Stop(context.Background()); err != nil {
		t.Error(err)
	}
	if err := p.store.Close(); err != nil {
		t.Error(err)
	}
}

func (p played) drain(t *testing.T) {
	t.Helper()
	if err := p.rt.Drain(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
}

func (p played) replay(t *testing.T, round string) []Fact {
	t.Helper()
	facts, err := p.Replay(context.Background(), round)
	if err != nil {
		t.Fatal(err)
	}
	var all []Fact
	for f, err := range facts {
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, f)
	}
	return all
}

// TestRound plays a round over a restart of the server program: each fact
// and each notice is there once, and the round is replayed from the archive.
func TestRound(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	file := filepath.Join(t.TempDir(), "archive.db")
	ctx := context.Background()
	secret := code(t, "🍎 🍋 🍇 🍉 🍒 🥝")

	p := play(t, srv, file)
	round, err := p.Open(ctx, secret)
	if err != nil {
		t.Fatal(err)
	}
	guess := func(player, c string) {
		if _, err := p.Guess(ctx, round, player, code(t, c)); err != nil {
			t.Fatal(err)
		}
	}
	guess("ann", "🍎 🥥 🌶 🌽 🍄 🥕")
	guess("bob", "🍎 🍋 🌶 🌽 🍄 🥕")
	p.drain(t)
	if n := p.Notices("ann"); len(n) != 1 || n[0].By != "bob" || n[0].Score != 200 {
		t.Errorf("the notices of ann are %+v", n)
	}
	p.end(t)

	p = play(t, srv, file)
	defer func() { p.end(t) }()
	guess("ann", "🍎 🍋 🍇 🍉 🍒 🥝")
	guess("bob", "🍋 🍎 🍇 🍉 🍒 🥝") // late: the round is settled
	p.drain(t)
	if n := p.Notices("bob"); len(n) != 1 || n[0].By != "ann" || n[0].Score != Crack {
		t.Errorf("the notices of bob are %+v", n)
	}
	if err := p.Feed().Sweep(ctx); err != nil {
		t.Fatal(err)
	}
	facts := p.replay(t, round)
	var events []string
	for _, f := range facts {
		events = append(events, f.Fields["event"]+" "+f.Fields["score"])
	}
	if got := strings.Join(events, ", "); got != "opened , scored 100, scored 200, scored 600, settled " {
		t.Errorf("the round is replayed as %s", got)
	}
	if facts[0].Source != "archive" {
		t.Errorf("the opening was read from %s", facts[0].Source)
	}
}

// TestHandlersAreIdempotent hands every delivery to the handlers twice.
func TestHandlersAreIdempotent(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := play(t, srv, filepath.Join(t.TempDir(), "archive.db"))
	defer p.end(t)
	ctx := context.Background()
	round, err := p.Open(ctx, code(t, "🍎 🍋 🍇 🍉 🍒 🥝"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []string{"🍎 🥥 🌶 🌽 🍄 🥕", "🍎 🍋 🍇 🍉 🍒 🥝"} {
		for _, player := range []string{"ann", "bob"} {
			if _, err := p.Guess(ctx, round, player, code(t, c)); err != nil {
				t.Fatal(err)
			}
		}
	}
	p.drain(t)
	before := len(p.replay(t, round))
	again := func(log *runtime.Stream, h evtlog.Handler) {
		for r, err := range log.Read(ctx, evtlog.Window{}) {
			if err != nil {
				t.Fatal(err)
			}
			if err := h(ctx, evtlog.Delivery{Record: r, Attempts: 2}); err != nil {
				t.Errorf("%#v again: %v", r, err)
			}
		}
	}
	notices := len(p.Notices("ann"))
	again(p.guesses, evtlog.Typed(p.score))
	again(p.feed, p.notify)
	if after := len(p.replay(t, round)); after != before {
		t.Errorf("%d facts became %d", before, after)
	}
	if got := len(p.Notices("ann")); got != notices {
		t.Errorf("%d notices became %d", notices, got)
	}
}

func TestHTTP(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := play(t, srv, filepath.Join(t.TempDir(), "archive.db"))
	defer p.end(t)
	web := httptest.NewServer(p.Handler(http.NotFoundHandler()))
	defer web.Close()
	defer web.CloseClientConnections()
	request := func(method, path, body string, into any) int {
		t.Helper()
		req, err := http.NewRequest(method, web.URL+path, bytes.NewBufferString(body))
		if err != nil {
			t.Fatal(err)
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if into != nil && res.StatusCode < 300 {
			if err := json.NewDecoder(res.Body).Decode(into); err != nil {
				t.Fatalf("%s: %v", path, err)
			}
		}
		return res.StatusCode
	}
	var opened struct{ Round string }
	if status := request(http.MethodPost, "/rounds", "", &opened); status != http.StatusCreated || opened.Round == "" {
		t.Fatalf("a round: %d %+v", status, opened)
	}
	joined := opened
	if request(http.MethodPost, "/rounds", "", &joined); joined != opened {
		t.Errorf("a second player joins %+v, not %+v", joined, opened)
	}
	req, err := http.NewRequestWithContext(wait.Context(t), http.MethodGet, web.URL+"/live?round="+opened.Round, nil)
	if err != nil {
		t.Fatal(err)
	}
	live, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer live.Body.Close()

	guesses := "/rounds/" + opened.Round + "/guesses"
	guess := func(code string) (v struct {
		Score int
		Off   []int
	}) {
		t.Helper()
		var accepted struct{ ID evtid.ID }
		if status := request(http.MethodPost, guesses, `{"player":"ann","code":"`+code+`"}`, &accepted); status != http.StatusAccepted || accepted.ID.IsZero() {
			t.Fatalf("a guess: %d %+v", status, accepted)
		}
		if status := request(http.MethodGet, guesses+"/"+accepted.ID.String(), "", &v); status != http.StatusOK || len(v.Off) != Positions {
			t.Fatalf("its verdict: %d %+v", status, v)
		}
		return v
	}
	guess("🍎 🍋 🍇 🍉 🍒 🥝")
	if status := request(http.MethodGet, "/rounds/"+opened.Round+"/replay", "", nil); status != http.StatusConflict {
		t.Errorf("the replay of a round that is still played gets %d", status)
	}
	for path, bad := range map[string]string{
		"/rounds/x/guesses": `{"player":"ann","code":"🍎"}`, "/rounds/y/guesses": `{"code":"🍎 🍋 🍇 🍉 🍒 🥝"}`, "/rounds/z/guesses": `no`,
	} {
		if status := request(http.MethodPost, path, bad, nil); status != http.StatusBadRequest {
			t.Errorf("%s gets %d", bad, status)
		}
	}
	if status := request(http.MethodGet, "/rounds/unknown/replay", "", nil); status != http.StatusNotFound {
		t.Errorf("an unknown round gets %d", status)
	}
	p.mu.Lock()
	secret := p.table.rounds[opened.Round].secret
	p.mu.Unlock()
	if v := guess(secret.String()); v.Score != Crack {
		t.Errorf("the code itself scores %+v", v)
	}
	sent := ""
	for lines := bufio.NewScanner(live.Body); lines.Scan() && !strings.Contains(sent, EventSettled); {
		sent += lines.Text() + "\n"
	}
	if !strings.Contains(sent, EventSettled) || !strings.Contains(sent, `"score":"600"`) || strings.Contains(sent, "🍎") {
		t.Errorf("the live page was sent %s", sent)
	}
	var first Fact
	if status := request(http.MethodGet, "/rounds/"+opened.Round+"/replay", "", &first); status != http.StatusOK || first.Fields["event"] != EventOpened {
		t.Errorf("replay: %d %+v", status, first)
	}
	var notices []Notice
	if status := request(http.MethodGet, "/players/ann/notices", "", &notices); status != http.StatusOK || len(notices) != 0 {
		t.Errorf("notices: %d %+v", status, notices)
	}
	if status := request(http.MethodGet, "/", "", nil); status != http.StatusOK {
		t.Errorf("the page: %d", status)
	}
}

// TestVerdictsOfTheLastGuesses asks what guesses scored after their round has ended. The
// feed has the verdict of ann between bob's guess and bob's verdict. Two streams have no common
// order: here the ids of the guesses are above those of their verdicts.
func TestVerdictsOfTheLastGuesses(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := play(t, srv, filepath.Join(t.TempDir(), "archive.db"))
	defer p.end(t)
	secret := code(t, "🍎 🍋 🍇 🍉 🍒 🥝")
	round, err := p.Open(t.Context(), secret)
	if err != nil {
		t.Fatal(err)
	}
	srv.Do("XSETID", p.guesses.Name().Key(), fmt.Sprintf("%d-0", time.Now().Add(time.Hour).UnixMilli()))
	guess := func(player string, c Code) (path string) {
		id, err := p.Guess(t.Context(), round, player, c)
		if err != nil {
			t.Fatal(err)
		}
		return "/rounds/" + round + "/guesses/" + id.String()
	}
	p.mu.Lock() // ann's guess is scored after bob's is appended
	ann := guess("ann", code(t, "🍎 🥥 🌶 🌽 🍄 🥕"))
	bob := guess("bob", secret)
	p.mu.Unlock()
	p.drain(t)
	late := guess("ann", secret)
	pages := p.Handler(http.NotFoundHandler())
	for path, want := range map[string]string{ann: `"score":100`, bob: `"score":600`, late: `"late":true`} {
		reply := httptest.NewRecorder()
		pages.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, path, nil))
		if !strings.Contains(reply.Body.String(), want) {
			t.Errorf("the verdict is %s, want %s", reply.Body, want)
		}
	}
}

func TestBotsCrackEveryRound(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := play(t, srv, filepath.Join(t.TempDir(), "archive.db"))
	defer p.end(t)
	ctx, cancel := context.WithCancel(wait.Context(t))
	go func() {
		defer cancel()
		for r := range p.Feed().Follow(ctx, evtlog.ID{}) {
			if event, _ := r.Get("event"); event == EventSettled {
				return
			}
		}
	}()
	if err := p.Bots(ctx, 2, time.Millisecond, 7); err != nil {
		t.Fatal(err)
	}
	p.drain(t)
	opened, settled := 0, 0
	for r, err := range p.Feed().Read(context.Background(), evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		switch event, _ := r.Get("event"); event {
		case EventOpened:
			opened++
		case EventSettled:
			settled++
		}
	}
	if settled == 0 || opened-settled > 1 {
		t.Errorf("%d rounds were opened and %d settled", opened, settled)
	}
}
