//go:build tooltests

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/browser"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

var (
	phone   = browser.View{Width: 375, Height: 667}
	desktop = browser.View{Width: 1280, Height: 800, Dark: true}
)

// visitor is a person with the page open.
type visitor struct {
	*browser.Page
	t    *testing.T
	name string
}

func startBrowser(t *testing.T) *browser.Browser {
	b, err := browser.Start(t.Context())
	must(t, err)
	t.Cleanup(b.Close)
	return b
}

// enter opens the page under a name, and waits until it shows the round.
func enter(t *testing.T, b *browser.Browser, url, name string, view browser.View) visitor {
	page, err := b.Open(url+"/page/game.css", view)
	must(t, err)
	p := visitor{Page: page, t: t, name: name}
	p.run(fmt.Sprintf(`sessionStorage.player = %q`, name))
	must(t, p.Go(url))
	p.until(`document.querySelector("#clock").textContent && document.body.dataset.server === "up"`)
	t.Cleanup(func() {
		for _, fault := range p.Errors() {
			if !strings.HasPrefix(fault, "Failed to load resource") { // while the server is down
				t.Errorf("%s: %s", name, fault)
			}
		}
	})
	return p
}

func (p visitor) run(script string) {
	p.t.Helper()
	_, err := browser.Eval[bool](p.Page, script+"; true")
	must(p.t, err)
}

func (p visitor) until(expression string) {
	p.t.Helper()
	if _, err := p.Until(expression, wait.Timeout); err != nil {
		text, _ := browser.Eval[string](p.Page, "document.body.innerText")
		p.t.Fatalf("%v; %s sees:\n%s\n%q", err, p.name, text, p.Errors())
	}
}

// sees waits until the visible elements of a selector have the given texts, joined by commas.
func (p visitor) sees(selector, texts string) {
	p.t.Helper()
	p.until(fmt.Sprintf(`[...document.querySelectorAll(%q)].filter(e => e.checkVisibility()).map(e => e.textContent).join() === %q`, selector, texts))
}

// guess types a code, and sends it.
func (p visitor) guess(code string) {
	p.t.Helper()
	for _, emoji := range code {
		must(p.t, p.Press(string("qwertyasdfgh"[slices.Index([]rune(emojis), emoji)])))
	}
	must(p.t, p.Press(browser.Enter))
}

func TestTwoPlayersPlayOnAfterAKill(t *testing.T) {
	t.Parallel()
	b := startBrowser(t)
	flags := []string{"-data", directoryWithARound(t), "-addr", redistest.FreeAddr(t)}
	s := start(t, flags...)
	ada, bob := enter(t, b, s.URL, "ada", phone), enter(t, b, s.URL, "bob", desktop)
	ada.guess(far)
	ada.sees("#guesses b", "240")
	bob.sees("#toast", "ada leads with 240")

	// The reply to bob's guess is lost, and his page sends it again only after the restart.
	bob.run(`const plain = fetch; fetch = async (...request) => {
			const reply = await plain(...request);
			if (!request[0].includes("guesses")) return reply;
			fetch = plain;
			await new Promise(done => window.loseReply = done);
			throw new Error("lost");
		}`)
	bob.guess(near)
	bob.until(`window.loseReply`)
	s.Kill()
	bob.run(`loseReply()`)
	ada.until(`document.querySelector("#offline").checkVisibility()`)

	s = start(t, flags...)
	bob.sees("#guesses b", "460")
	ada.sees("#toast", "You were beaten by bob, with 460")
	ada.guess(nearer)
	ada.sees("#guesses b", "240,560")
	bob.sees("#toast", "You were beaten by ada, with 560")

	ada.guess(secret)
	ada.sees("#result h2", "You cracked it!")
	bob.sees("#result h2", "ada cracked it")
	bob.sees("#leaderboard li > *", "1. ada,600")
	got, _ := replayed(t, s)
	if want := []string{"opened " + secret, "scored ada " + far, "scored bob " + near, "scored ada " + nearer, "scored ada " + secret, "settled ada"}; !slices.Equal(got, want) {
		t.Errorf("the replay is %q, want %q", got, want)
	}
	for _, p := range []visitor{ada, bob} {
		p.until(`document.querySelectorAll("#lanes i").length === 4 && document.querySelector("#source").textContent.includes(" 6 records ")`)
	}
	ada.sees("#then b", "600,460")
	ada.run(`scrub.value = 0; scrub.oninput()`)
	ada.sees("#then b", ",")

	// This kill may cause the settled event to be redelivered, which must not pay a second prize.
	s.Kill()
	s = start(t, append(flags, "-round", "1s")...)
	ada.run(`again.click()`)
	ada.sees("#round", "Round 2")
	ada.sees("#result h2", "Time is up")
	ada.sees("#coins", "You have 600 coins")
	if again, _ := replayed(t, s); !slices.Equal(again, got) {
		t.Errorf("after another kill the replay is %q", again)
	}
}

func TestKillJustBeforeTheDeadlineSettlesAndPaysOnce(t *testing.T) {
	t.Parallel()
	b, dir := startBrowser(t), t.TempDir()
	flags := []string{"-data", dir, "-addr", redistest.FreeAddr(t)}
	s := start(t, append(flags, "-round=10s")...)
	ada := enter(t, b, s.URL, "ada", phone)
	// The secret is random. These two codes contain all the emojis, so at least one code scores.
	prize := max(call[verdict](t, s, guess("ada", miss)).Score, call[verdict](t, s, guess("ada", far)).Score)
	ends, err := time.Parse(time.RFC3339, watch(t, s, "")[0]["ends"])
	must(t, err)

	wait.For(t, "the last half second", func() bool { return time.Until(ends) < time.Second/2 })
	s.Kill()
	ada.until(`document.querySelector("#offline").checkVisibility()`)
	s = start(t, flags...)
	ada.sees("#result h2", "You win!")
	ada.sees("#leaderboard li > *", fmt.Sprint("1. you,", prize))
	if _, ended := replayed(t, s); ended.Before(ends.Truncate(time.Millisecond)) {
		t.Errorf("the round was settled at %s, before its deadline %s", ended, ends)
	}

	// Count the records after another kill, when no redelivery is outstanding.
	s.Kill()
	g := gameIn(t, dir)
	redeliver(t, g)
	seen, err := g.resume(wait.Context(t), roundName(1), evtlog.ID{})
	must(t, err)
	if len(seen) != 4 || seen[3].Event != "settled" {
		t.Errorf("the round contains %v, want its opening, two guesses and one settlement", seen)
	}
	wantLeaderboard(t, g, standing{"ada", prize})
}

func TestPageUpdatesFromEitherAnnouncementsOrLog(t *testing.T) {
	t.Parallel()
	b := startBrowser(t)
	s := start(t, "-data", directoryWithARound(t))
	call[verdict](t, s, guess("ada", far))
	call[verdict](t, s, guess("bob", near))
	wait.For(t, "ada has her message", func() bool { return call[player](t, s, "GET /players/ada").Beaten.By == "bob" })

	// ada has missed all announcements so far.
	ada := enter(t, b, s.URL, "ada", phone)
	ada.sees("#race b", "240,460")
	ada.sees("#toast", "You were beaten by bob, with 460")

	// Now she cannot read the log.
	ada.run(`fetch = () => new Promise(() => {})`)
	call[verdict](t, s, guess("eve", nearer))
	ada.sees("#race b", "240,460,560")
}

// The page does not scroll sideways on a phone, and axe finds nothing serious.
func TestLongThePageIsAccessible(t *testing.T) {
	t.Parallel()
	long.Test(t)
	s := start(t, "-data", directoryWithARound(t))
	ada := enter(t, startBrowser(t), s.URL, "ada", phone)
	check := func(screen string) {
		for _, view := range []browser.View{desktop, phone} {
			must(t, ada.SetView(view))
			ada.until(`document.documentElement.scrollWidth <= innerWidth`)
			barriers, err := ada.AccessibilityViolations()
			must(t, err)
			for _, barrier := range barriers {
				t.Errorf("%s, %+v: %s", screen, view, barrier)
			}
		}
	}
	ada.guess(near)
	ada.sees("#guesses b", "460")
	call[verdict](t, s, guess("bob", nearer))
	ada.sees("#toast", "You were beaten by bob, with 560")
	check("the board")
	call[verdict](t, s, guess("bob", miss))
	ada.guess(secret)
	ada.sees("#result h2", "You cracked it!")
	ada.sees("#coins", "You have 600 coins")
	check("the replay")
}
