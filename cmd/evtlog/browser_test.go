//go:build tooltests

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/browser"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// These tests drive the demo and the console in a real browser.

var (
	desktop = browser.View{Width: 1280, Height: 900}
	phone   = browser.View{Width: 375, Height: 720}
)

// browserTest holds the browser and the base URL of a test.
type browserTest struct {
	*testing.T
	browser *browser.Browser
	url     string
}

// open opens the page at path. At cleanup it checks that the page contacted only its own server,
// and that the browser reported no errors.
func (r browserTest) open(t *testing.T, path string, v browser.View) *browser.Page {
	t.Helper()
	p, err := r.browser.Open(r.url+path, v)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, asked := range p.Requests() {
			if !strings.HasPrefix(asked, r.url) && !strings.HasPrefix(asked, "data:") { // Chromium's own icon of a date field
				t.Errorf("%s loads %s", path, asked)
			}
		}
		for _, fault := range p.Errors() {
			t.Errorf("%s: %s", path, fault)
		}
		p.Close()
	})
	return p
}

func until(t *testing.T, p *browser.Page, expression string) {
	t.Helper()
	if _, err := p.Until(expression, wait.Timeout); err != nil {
		text, _ := browser.Eval[string](p, "document.body.innerText")
		t.Fatalf("%v; the page says:\n%s", err, text)
	}
}

// latch returns an expression that is true once the given one has been true. Polling can miss a
// state that passes by itself.
func latch(t *testing.T, p *browser.Page, expression string) string {
	t.Helper()
	return fmt.Sprintf("latches[%d]", eval[int](t, p, `(n => {
		new MutationObserver(() => latches[n] ||= `+expression+`).observe(document, {subtree: true, childList: true, characterData: true});
		return n;
	})((window.latches ??= []).push(false) - 1)`))
}

func eval[T any](t *testing.T, p *browser.Page, expression string) T {
	t.Helper()
	value, err := browser.Eval[T](p, expression)
	if err != nil {
		t.Fatal(err)
	}
	return value
}

func press(t *testing.T, p *browser.Page, keys ...string) {
	t.Helper()
	for _, key := range keys {
		if err := p.Press(key); err != nil {
			t.Fatal(err)
		}
	}
}

func newBrowserTest(t *testing.T, url string) browserTest {
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	t.Cleanup(cancel)
	r := browserTest{T: t, url: url}
	var err error
	r.browser, err = browser.Start(ctx)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.browser.Close)
	return r
}

func TestPages(t *testing.T) {
	t.Parallel()
	r := newBrowserTest(t, startDemo(t))
	t.Run("live", r.checkLiveUpdates)
	t.Run("range", r.checkRangeAcrossTiers)
	t.Run("break", r.checkFaults)
	t.Run("keyboard", r.checkKeyboard)

	// The cleanup of startDemo checks that the demo exits successfully even with a paused group.
	p := r.open(t, "console/#/g/cm/feed/audit", desktop)
	click(t, p, "button[value=pause]")
	waitForText(t, p, ".lanes", `paused, \d\d+ behind`)
}

const rows = `document.querySelectorAll(".feed li button").length`

// checkLiveUpdates checks that new records appear without a reload.
func (r browserTest) checkLiveUpdates(t *testing.T) {
	p := r.open(t, eval[string](t, r.open(t, "", desktop), `document.querySelector("nav a").getAttribute("href")`), desktop)
	until(t, p, rows+" > 0")
	newest := eval[string](t, p, `document.querySelector(".feed .id").textContent`)
	until(t, p, `document.querySelector(".feed .id").textContent > "`+newest+`"`)
}

// checkRangeAcrossTiers selects a time range that spans the archive and Redis, and checks that the
// page lists the same records as the command that it suggests.
func (r browserTest) checkRangeAcrossTiers(t *testing.T) {
	p := r.open(t, "console/#/s/cm/feed", desktop)
	until(t, p, rows+" > 0")
	eval[bool](t, p, `(s => { s.value = 60000; s.dispatchEvent(new Event("change")); return true })(document.querySelector("select"))`)
	until(t, p, `document.querySelector(".edge").getBoundingClientRect().x > 900`)
	const selected = `/^[\d,]+ records?, /.test(document.querySelector("h2 [role=status]").textContent)`
	for _, err := p.Until(selected, 0); err != nil; _, err = p.Until(selected, 5*time.Second) {
		// A notice above the drawing may have moved it.
		plot := eval[[]float64](t, p, `(r => [r.x, r.y, r.width, r.height])(document.querySelector(".plot").getBoundingClientRect())`)
		edge := eval[float64](t, p, `document.querySelector(".edge").getBoundingClientRect().x`)
		end, y := plot[0]+plot[2]-11, plot[1]+plot[3]/2
		if err := p.Drag(edge-80, y, end, y); err != nil {
			t.Fatal(err)
		}
	}
	// Scrolling loads the rest.
	until(t, p, `(scrollTo(0, 1e6), `+rows+` === parseInt(document.querySelector("h2 [role=status]").textContent.replace(",", "")))`)
	shown := eval[[]string](t, p, `[...document.querySelectorAll(".feed .id")].map(e => e.textContent)`)
	slices.Reverse(shown)
	archived := eval[int](t, p, `document.querySelectorAll(".feed .tag.archive").length`)
	if archived == 0 {
		t.Errorf("none of the %d records of the range is archived: it does not cross the edge", len(shown))
	}

	command := strings.Fields(eval[string](t, p, `document.querySelector(".command code").textContent`))
	connect := r.connection(t)
	out, err := exec.Command(os.Args[0], slices.Concat(command[1:], connect, []string{"-o", "id"})...).Output()
	if err != nil {
		t.Fatalf("%v: %v", command, err)
	}
	if printed := strings.Fields(string(out)); !slices.Equal(shown, printed) {
		t.Errorf("the page shows %d records, %v prints %d", len(shown), command, len(printed))
	}
}

// connection returns the flags that reach the demonstration's Redis and archive, from the
// command that the page offers.
func (r browserTest) connection(t *testing.T) (flags []string) {
	t.Helper()
	p := r.open(t, "", desktop)
	command := strings.Fields(eval[string](t, p, `document.querySelector(".self code").textContent`))
	for i, word := range command {
		if word == "--redis" || word == "--nodes" || word == "--cluster" {
			flags = append(flags, word, command[i+1])
		}
	}
	return flags
}

// faultLines are what the demonstration's page says about each fault, and marks is what the
// console's time axis says.
const (
	faultLines = `[...document.querySelectorAll("#faults p")].map(p => p.textContent)`
	marks      = `[...document.querySelectorAll(".marks li")].map(l => l.textContent)`
)

// checkFaults checks that a killed consumer and a leader change appear on the timeline, and that no
// record is lost.
func (r browserTest) checkFaults(t *testing.T) {
	p := r.open(t, "", desktop)
	console := r.open(t, "console/#/s/cm/feed", desktop)
	until(t, p, `document.querySelectorAll("#faults button").length === 6`)
	for _, fault := range []struct{ key, begins, mark, ends string }{
		{"1", faultLines + `[0].includes("was killed")`, "mail killed", faultLines + `[0].includes("The consumer restarted")`},
		{"2", faultLines + `[1].includes(" became the leader after ")`, "new leader: ", faultLines + `[1].includes("has caught up")`},
	} {
		seen := marks + `.filter(m => m.includes("` + fault.mark + `")).length`
		before, begun := eval[int](t, console, seen), latch(t, p, fault.begins)
		press(t, p, fault.key)
		until(t, p, begun)
		until(t, console, fmt.Sprintf("%s > %d", seen, before))
		until(t, p, fault.ends)
	}
	redisDown := latch(t, console, `document.querySelector("#server").textContent === "Redis is unavailable"`)
	unknown := latch(t, console, `(all => all.length > 0 && all.every(s => s.textContent.startsWith("unknown")))([...document.querySelectorAll(".lanes .state")])`)
	press(t, p, "3")
	until(t, console, redisDown)
	until(t, console, unknown)
	until(t, p, faultLines+`[2].includes("Redis is back")`)
	press(t, p, "6")
	until(t, p, faultLines+`[5].includes("the groups continued")`)
	if lost := eval[string](t, p, `document.querySelector("#lost").textContent`); lost != "0" {
		t.Errorf("%s records are lost", lost)
	}
}

// checkKeyboard checks that the main tasks work without a pointer.
func (r browserTest) checkKeyboard(t *testing.T) {
	p := r.open(t, "console/", desktop)
	until(t, p, `document.querySelectorAll(".list tbody a").length === 1`)
	press(t, p, "/", "x")
	until(t, p, `document.querySelectorAll(".list tbody a").length === 0`)
	press(t, p, browser.Backspace, "feed")
	until(t, p, `document.querySelectorAll(".list tbody a").length === 1`)
	press(t, p, browser.Tab, browser.Enter)
	until(t, p, rows+" > 0")
	press(t, p, " ")
	until(t, p, `document.querySelector("h2 [role=status]").textContent === "Paused"`)
	eval[bool](t, p, `(document.querySelector(".head button").focus(), true)`)
	press(t, p, browser.Enter, browser.ArrowLeft, browser.ArrowLeft)
	until(t, p, `location.hash.includes("from=") && /records?, /.test(document.querySelector("h2 [role=status]").textContent)`)
	press(t, p, browser.Escape)
	until(t, p, `!location.hash.includes("from=") && `+rows+" > 0")
	eval[bool](t, p, `(document.querySelector(".feed button").focus(), true)`)
	press(t, p, browser.Enter)
	until(t, p, `document.querySelector("dialog").open && document.querySelector("dialog").textContent.includes("Stored in")`)
	press(t, p, browser.Escape)
	until(t, p, `!document.querySelector("dialog").open`)
}

// No page scrolls sideways on a phone, and axe finds nothing serious.
func TestLongPagesAreAccessible(t *testing.T) {
	t.Parallel()
	long.Test(t)
	r := newBrowserTest(t, startDemo(t))
	for path, ready := range map[string]string{
		"":         `document.querySelectorAll("#faults button").length === 6`,
		"console/": `document.querySelectorAll(".list tbody a").length === 1`, "console/#/s/cm/feed": rows + " > 0",
		"console/#/g/cm/feed/audit": `document.querySelector(".figures dd span").textContent !== "unknown"`,
		"console/#/archive":         `document.querySelectorAll(".nodes b").length === 3`, "console/#/components": `document.querySelectorAll(".tree li").length > 3`,
	} {
		p := r.open(t, path, phone)
		until(t, p, ready)
		wantAccessible(t, p, path)
		p.Close()
	}
}

// wantAccessible checks a page that is open on a phone, and then on a desktop in both themes.
func wantAccessible(t *testing.T, p *browser.Page, what string) {
	t.Helper()
	if wide := eval[int64](t, p, `document.documentElement.scrollWidth`); wide > phone.Width {
		t.Errorf("%s is %d px wide in a window of %d px", what, wide, phone.Width)
	}
	for _, dark := range []bool{false, true} {
		if err := p.SetView(browser.View{Width: 1280, Height: 900, Dark: dark}); err != nil {
			t.Fatal(err)
		}
		barriers, err := p.AccessibilityViolations()
		if err != nil {
			t.Fatal(err)
		}
		for _, b := range barriers {
			t.Errorf("%s, dark %t: %s", what, dark, b)
		}
	}
}

// oldFeed is cm/feed with three weeks of archived records, and 23 new ones. The newest is a dead
// letter of the group mail, which has no member any more.
type oldFeed struct{ redis, file string }

func newOldFeed(t *testing.T, n int) oldFeed {
	f := oldFeed{redistest.Start(t).URL(), filepath.Join(t.TempDir(), "archive.db")}
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := archivefile.Create(f.file)
	check(nil, err)
	defer store.Close()
	records, now := make([]evtlog.Record, n), time.Now()
	for i := range records {
		id, _ := evtid.Make(now.Add(-21*24*time.Hour/time.Duration(n)*time.Duration(n-i)).UnixMilli(), 1, 0)
		records[i] = evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("key", fmt.Sprint("m", i/100)), evtlog.F("data", fmt.Sprintf(`{"type":"move","match":{"n":%d}}`, i/100))}}
	}
	check(store.Append(t.Context(), "cm/feed", evtid.ID{}, records))
	rt, err := runtime.Start(t.Context(), runtime.Config{Redis: runtime.Redis{URL: f.redis}})
	check(nil, err)
	feed := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed", Archive: store, Durability: runtime.Batch(10_000)})
	check(nil, feed.ArchiveAndTrim(t.Context())) // the first cycle finds Redis behind the archive, and would move the group back
	check(feed.AppendBatch(t.Context(), slices.Repeat([][]evtlog.Field{{evtlog.F("event", "scored")}}, 22)...))
	evtlogtest.Consume(t, feed.Group("mail"), func(context.Context, evtlog.Delivery) error { return evtlog.Dead("no address") }, runtime.ConsumerConfig{Start: evtlog.FromNew})
	check(feed.Append(t.Context(), evtlog.F("key", "m5"), evtlog.F("data", `{"type":"won","prize":{"id":18446744073709551615,"to":["ada","bob"]}}`)))
	check(nil, rt.Drain(t.Context()))
	check(nil, rt.Stop(t.Context()))
	return f
}

// replayed counts the records that evtlog replay prints. No server may have the file open.
func (f oldFeed) replayed(t *testing.T, args ...string) int {
	t.Helper()
	code, out, stderr := cli(t, "", append([]string{"replay", "cm/feed", "--redis", f.redis, "--archive", f.file, "-o", "id"}, args...)...)
	if code != 0 {
		t.Fatal(stderr)
	}
	return len(strings.Fields(out))
}

// serve restarts the stream under evtlog serve.
func (f oldFeed) serve(t *testing.T) browserTest {
	url, _ := serveFeed(t, f.redis, fmt.Sprintf("archive: {file: %q}\n", f.file))
	return newBrowserTest(t, strings.TrimSuffix(url, "cm/feed"))
}

// waitForText waits until an element has a text, without the commas in numbers.
func waitForText(t *testing.T, p *browser.Page, selector, format string, args ...any) {
	t.Helper()
	until(t, p, fmt.Sprintf(`new RegExp(%q).test(document.querySelector(%q)?.textContent.replace(/,(?=\d)/g, ""))`, fmt.Sprintf(format, args...), selector))
}

func click(t *testing.T, p *browser.Page, selector string) {
	t.Helper()
	until(t, p, fmt.Sprintf(`(el => el?.checkVisibility() && (el.click(), true))(document.querySelector(%q))`, selector))
}

func TestConsoleCountsEqualReplay(t *testing.T) {
	t.Parallel()
	compareWithReplay(t, 2000)
}

// The count of archived records is exact immediately. A search stops at its limit, and continues
// after a click.
func TestLongConsoleCountsEqualReplayOfMillions(t *testing.T) {
	t.Parallel()
	long.Test(t)
	compareWithReplay(t, 2_100_000)
}

func compareWithReplay(t *testing.T, n int) {
	const title, iso = "h2 [role=status]", "2006-01-02T15:04:05.000Z"
	f := newOldFeed(t, n)
	y, m, d := time.Now().Date()
	day := time.Date(y, m, d-14, 0, 0, 0, 0, time.Local)
	from, to := day.UTC().Format(iso), func(days int) string { return day.AddDate(0, 0, days).Add(-time.Millisecond).UTC().Format(iso) }
	all, ofWeek, ofDay := f.replayed(t), f.replayed(t, "--from", from, "--to", to(7)), f.replayed(t, "--from", from, "--to", to(1))

	p := f.serve(t).open(t, "console/#/s/cm/feed", desktop)
	waitForText(t, p, ".zones", "^Archived %dOnly in Redis 0$", all)
	waitForText(t, p, ".lanes", ", 1 dead letter$")
	click(t, p, ".feed button")
	waitForText(t, p, "dialog", "maildead letter: no address.*id: 18446744073709551615")
	click(t, p, "dialog a")
	until(t, p, `(scrollTo(0, 1e6), `+rows+` === 101)`)
	waitForText(t, p, title, "^101 records with key m5$")

	eval[string](t, p, `location.hash = "#/s/cm/feed?find=match.n=5"`)
	waitForText(t, p, ".progress", "back to .*not been searched yet")
	until(t, p, `(b => b.hidden || b.click())(document.querySelector(".progress button"))`)
	waitForText(t, p, ".progress", "Searched all %d records", all)
	waitForText(t, p, title, "^100 records found$")

	eval[string](t, p, `location.hash = "#/s/cm/feed?from=`+from+`&to=`+to(7)+`"`)
	waitForText(t, p, title, "^%d records, ", ofWeek)
	eval[bool](t, p, `(i => { i.value = "`+day.Format(time.DateOnly)+`"; return i.dispatchEvent(new Event("change")) })(document.querySelector("[type=date]"))`)
	waitForText(t, p, title, "^%d records, ", ofDay)
	copied := strings.Fields(eval[string](t, p, `document.querySelector(".command code").textContent`))
	if out := wantExit(t, exitOK, "", "", copied[1:]...); strings.Count(out, "\n") != ofDay {
		t.Errorf("the page shows %d records, and its command %v prints %d", ofDay, copied, strings.Count(out, "\n"))
	}
	bars := slices.DeleteFunc(p.Requests(), func(url string) bool { return !strings.Contains(url, "/counts?") })
	until(t, p, `document.querySelector(".counting").hidden`)
	if sum := eval[int](t, p, fmt.Sprintf(`fetch(%q).then(r => r.json()).then(c => c.bars.reduce((a, b) => a + b))`, bars[len(bars)-1])); sum != ofDay {
		t.Errorf("the bars of the day have %d records, and replay prints %d", sum, ofDay)
	}

	for _, step := range []string{".lanes a", "[aria-label^=Retry]", "td .primary"} {
		click(t, p, step)
	}
	waitForText(t, p, ".figures", "Dead letters0")
	click(t, p, `[href="#/archive"]`)
	waitForText(t, p, ".tiers", "(bytes|iB)23 records.*iB for all streams%d records", all)

	// The 23 records in Redis are archived too, and the list must count them only once.
	click(t, p, `#nav [href="#/streams"]`)
	waitForText(t, p, ".list tbody td:last-child", "^%d$", all)
}

// pressAll presses each button of a screen, also those that appear meanwhile, and chooses each
// option. Of rows and marks it takes one. It returns the names of the buttons, and the links.
const pressAll = `(async () => {
	const pressed = new Set(), links = new Set(), all = selector => [...(document.querySelector("dialog[open]") ?? document).querySelectorAll(selector)];
	const name = el => el.closest(".feed, .marks")?.className ?? (el.matches(".primary") ? "confirm " : el.closest(".note") ? "all: " : "") + (el.ariaLabel ?? el.querySelector(".mono")?.textContent ?? el.textContent).replace(/ EVT\w+|\d$/, "");
	const last = el => /^(Close|Back to now|confirm)/.test(name(el)) ? 1 : name(el) === "feed" ? -1 : 0;
	const until = async so => {
		const deadline = Date.now() + 90e3;
		do await new Promise(done => setTimeout(done, 30)); while (!so() && Date.now() < deadline);
		if (!so()) throw new Error(so + " after " + [...pressed] + "\n" + document.body.innerText);
	};
	if (/dead letter/.test(document.querySelector("main:has(.letters) .lanes")?.textContent)) await until(() => document.querySelector(".letters td button"));
	let requests = 0;
	const plain = fetch;
	fetch = async (...args) => { requests++; try { const r = await plain(...args); await r.clone().text(); return r; } finally { requests--; } };
	for (;;) {
		await until(() => !requests);
		await new Promise(requestAnimationFrame);
		all("a[href]").forEach(a => links.add(a.href));
		const [el] = all("button:enabled, summary, select, a.skip").filter(el => el.checkVisibility() && !pressed.has(name(el))).sort((a, b) => last(a) - last(b));
		if (!el) return { Pressed: [...pressed], Links: [...links] };
		const was = name(el);
		pressed.add(was);
		el.click();
		for (const option of el.options ?? []) { el.value = option.value; el.dispatchEvent(new Event("change")); await until(() => !requests); }
		if (was === "Pause" || was === "Resume") await until(() => name(el) !== was);
		if (was === "Move…") await until(() => document.querySelector(".card .primary:enabled"));
		if (was === "Retry" || was === "Drop") await until(() => document.querySelector("td .primary"));
		if (was === "Retry all") await until(() => document.querySelector(".note .primary"));
		if (was === "feed") await until(() => document.querySelector("dialog .json"));
	}
})()`

// loaded is true once a screen has its data.
const loaded = `document.querySelector(location.hash.startsWith("#/s/") ? "main:has(.lanes a) .feed button" :
	location.hash.startsWith("#/g/") ? ".lanes li" : "tbody a, .tree li, main:has(.lanes a) #faults button")`

// crawl follows every link from a page on, and presses every button. Of the links that differ only
// in their query it takes one. It fails unless it has met the wanted buttons.
func (r browserTest) crawl(start string, want ...string) {
	seen, pressed := map[string]bool{start: true}, map[string]bool{}
	for queue := []string{start}; len(queue) > 0; queue = queue[1:] {
		r.Run(queue[0], func(t *testing.T) {
			p := r.open(t, queue[0], desktop)
			until(t, p, loaded)
			found := eval[struct{ Pressed, Links []string }](t, p, pressAll)
			for _, name := range found.Pressed {
				pressed[name] = true
			}
			for _, link := range found.Links {
				path := strings.TrimPrefix(link, r.url)
				if kind, _, _ := strings.Cut(path, "="); !seen[kind] {
					seen[kind], queue = true, append(queue, path)
				}
			}
			wantNoTrouble(t, p)
		})
	}
	for _, name := range want {
		if !pressed[name] {
			r.Errorf("%q was not pressed, only %q", name, slices.Sorted(maps.Keys(pressed)))
		}
	}
}

func wantNoTrouble(t *testing.T, p *browser.Page) {
	t.Helper()
	until(t, p, `!document.querySelector("#faults li:not(.done), #notice *")`)
	if text := eval[string](t, p, `document.body.innerText.match(/.*(undefined|NaN|\[object|Recovery failed|Missing: ).*/)?.[0] ?? ""`); text != "" {
		t.Errorf("the page says %q", text)
	}
}

var consoleButtons = []string{"Pause", "Resume", "confirm Move", "Zoom in", "Earlier", "Later", "Copy", "feed", "Raw JSON", "Close"}

func TestLongEveryLinkAndButtonOfTheDemo(t *testing.T) {
	t.Parallel()
	long.Test(t)
	newBrowserTest(t, startDemo(t)).crawl("", append(consoleButtons, "Wipe Redis", "marks")...)
}

func TestLongEveryLinkAndButtonOfServe(t *testing.T) {
	t.Parallel()
	long.Test(t)
	newOldFeed(t, 2000).serve(t).crawl("console/", append(consoleButtons, "Retry all", "all: Cancel", "Retry", "Cancel", "confirm Drop")...)
}

// frozenWorker is a push endpoint that rejects records whose data is 0, and asks for a retry in an
// hour.
type frozenWorker struct {
	mu       sync.Mutex
	thawed   bool
	accepted []int
}

func (w *frozenWorker) ServeHTTP(reply http.ResponseWriter, r *http.Request) {
	var p pushed
	if err := json.NewDecoder(r.Body).Decode(&p); err != nil {
		reply.WriteHeader(http.StatusBadRequest)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if p.Data == 0 && !w.thawed {
		reply.Header().Set("Retry-After", "3600")
		http.Error(reply, "<b>account</b> is frozen", http.StatusInternalServerError)
		return
	}
	w.accepted = append(w.accepted, p.Data)
}

func (w *frozenWorker) thaw() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.thawed = true
}

// await waits until the worker has accepted just these records, in this order.
func (w *frozenWorker) await(t *testing.T, want ...int) {
	t.Helper()
	wait.For(t, fmt.Sprint("the pushes ", want), func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return slices.Equal(w.accepted, want)
	})
}

func TestPagesShowAndReleaseAStuckKey(t *testing.T) {
	t.Parallel()
	worker := &frozenWorker{}
	endpoint := httptest.NewServer(worker)
	t.Cleanup(endpoint.Close)
	consumers := fmt.Sprintf("EVTLOG_CONSUMERS=[{stream: shop/orders, group: mail, push: %q, ordered: true, max_deliveries: -1}]", endpoint.URL)
	s := serveData(t, t.TempDir(), []string{consumers})
	s.send("?key=order-42", "", "0")
	s.send("?key=order-43", "", "1")
	worker.await(t, 1)

	r := newBrowserTest(t, s.url+"/")
	p := r.open(t, "console/#/g/shop/orders/mail", desktop)
	cells := func(panel string) string {
		return `[...document.querySelectorAll(".` + panel + ` tbody td")].map(td => td.textContent)`
	}
	click := func(selector, label string) {
		t.Helper()
		until(t, p, fmt.Sprintf(`(b => Boolean(b) && (b.click(), true))([...document.querySelectorAll(%q)].find(b => b.textContent === %q && !b.hidden && !b.disabled))`, selector, label))
	}
	until(t, p, `(c => c[0] === "order-42" && c[1].includes("<b>account</b> is frozen") && c[2] === "1" && c[3].startsWith("in "))(`+cells("pending")+`)`)
	until(t, p, cells("members")+`[2] === "1"`)

	s.send("?key=order-42", "", "2")
	s.send("?key=order-42", "", "3")
	click(".pending button", "Retry now")
	until(t, p, `(c => c.length === 5 && c[1].includes("blocking 2 later records with the same key") && c[2] === "2" && c[3].startsWith("in "))(`+cells("pending")+`)`)
	onPhone := r.open(t, "console/#/g/shop/orders/mail", phone)
	until(t, onPhone, cells("pending")+".length > 0")
	wantAccessible(t, onPhone, "a stuck group")
	onPhone.Close()

	stream := r.open(t, "console/#/s/shop/orders", desktop)
	until(t, stream, `[...document.querySelectorAll(".feed .key")].map(k => k.textContent).join() === "order-42,order-42,order-43,order-42"`)
	eval[bool](t, stream, `(document.querySelector(".feed li:last-child button").click(), true)`)
	until(t, stream, `document.querySelector("dialog").textContent.includes("is frozen")`)
	stream.Close()

	click(".pending button", "Dead-letter now")
	worker.await(t, 1, 2, 3)
	until(t, p, `(c => c[0] === "order-42" && c[1].includes("is frozen"))(`+cells("letters")+`) && `+cells("pending")+`.length === 0`)

	worker.thaw()
	click(".letters .head button", "Retry all")
	until(t, p, `document.querySelector(".letters .note button")`+" !== null")
	click(".letters .note button", "Retry all")
	worker.await(t, 1, 2, 3, 0)
	until(t, p, cells("letters")+`.length === 0`)
}
