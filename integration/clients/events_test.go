//go:build tooltests

package clients

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/browser"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// awkwardEvents are JSON values that are easily altered by decoding and encoding them again.
var awkwardEvents = []string{
	`null`, `[]`, `[1,[2]]`, `""`, `-0.10e+400`, `{"b":1,"a":null,"b":"null"}`, `"\ud83d\u00e9\/"`, "\"\u2028\ufffd\"",
	`"` + strings.Repeat("long ", 100_000) + `"`,
	`{"id":"o-1","type":"paid","customer":{"tier":"gold","note":"<b>a, \"b\": {c}</b>"},"n":18446744073709551615,"none":[]}`,
}

// webhooks returns GitHub's example webhook payloads, encoded by JSON.stringify.
func webhooks(t *testing.T) []string {
	t.Helper()
	installNodeModules(t)
	const script = `for (const hook of require("@octokit/webhooks-examples")) for (const e of hook.examples) console.log(JSON.stringify(e))`
	out, err := exec.CommandContext(t.Context(), "node", "--input-type=commonjs", "-e", script).Output()
	events := strings.Split(strings.TrimSpace(string(out)), "\n")
	if err != nil || len(events) < 300 {
		t.Fatalf("%d examples, %v; run npm ci in integration/clients", len(events), err)
	}
	return events
}

// program is an evtlog binary in a temporary directory, together with its Redis server.
type program struct {
	t     *testing.T
	dir   string
	redis *redistest.Server
}

func buildProgram(t *testing.T) program {
	t.Helper()
	p := program{t: t, dir: t.TempDir(), redis: redistest.Start(t)}
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", p.dir, "../../cmd/evtlog").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return p
}

func (p program) command(line, input string) *exec.Cmd {
	cmd := exec.CommandContext(p.t.Context(), filepath.Join(p.dir, "evtlog"), strings.Fields(line)...)
	cmd.Dir, cmd.Env = p.dir, []string{"HOME=" + p.dir, "EVTLOG_REDIS_URL=" + p.redis.URL()}
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &bytes.Buffer{}
	return cmd
}

func (p program) run(line, input string) string {
	p.t.Helper()
	cmd := p.command(line, input)
	out, err := cmd.Output()
	if err != nil {
		p.t.Fatalf("evtlog %s: %v: %s", line, err, cmd.Stderr)
	}
	return string(out)
}

// serve serves shop/orders and shop/posted with the archive file shop.db.
func (p program) serve() (url string, stop func()) {
	p.t.Helper()
	address := redistest.FreeAddr(p.t)
	config := fmt.Sprintf(`{streams: [{name: shop/orders, durability: batch:10000}, {name: shop/posted}], archive: {file: shop.db},
  http: {listen: %q, console: true}, health: {listen: "off"}}`, address)
	if err := os.WriteFile(filepath.Join(p.dir, "serve.yaml"), []byte(config), 0o600); err != nil {
		p.t.Fatal(err)
	}
	cmd := p.command("serve --config serve.yaml", "")
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil {
			p.t.Errorf("serve: %v: %s", err, cmd.Stderr)
		}
	})
	p.t.Cleanup(stop)
	wait.For(p.t, "serve replies", func() bool {
		reply, err := http.Head("http://" + address + "/shop/orders")
		return err == nil && reply.Body.Close() == nil
	})
	return "http://" + address, stop
}

// fetch sends a request that has to succeed.
func fetch(t *testing.T, method, url, body string) (http.Header, []byte) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Close = true // closing any httptest server also closes this client's idle connections
	reply, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil || reply.StatusCode >= 300 {
		t.Fatalf("%s %s: %s, %v: %s", method, url, reply.Status, err, text)
	}
	return reply.Header, text
}

// readPages returns the records of all pages, one on each line.
func readPages(t *testing.T, url string) string {
	t.Helper()
	var lines strings.Builder
	for offset := "-1"; ; {
		head, body := fetch(t, http.MethodGet, url+"&offset="+offset, "")
		var page []json.RawMessage
		if err := json.Unmarshal(body, &page); err != nil {
			t.Fatal(err)
		}
		for _, record := range page {
			fmt.Fprintf(&lines, "%s\n", record)
		}
		offset = head.Get("Stream-Next-Offset")
		if head.Get("Stream-Up-To-Date") != "" {
			return lines.String()
		}
	}
}

// wantEvents compares the "data" property of each output line with its event, byte for byte.
func wantEvents(t *testing.T, what, output string, events []string) {
	t.Helper()
	lines := slices.Collect(strings.Lines(output))
	if len(lines) != len(events) {
		t.Fatalf("%s: %d records of %d events", what, len(lines), len(events))
	}
	for i, line := range lines {
		var record struct{ Data json.RawMessage }
		if err := json.Unmarshal([]byte(line), &record); err != nil || string(record.Data) != events[i] {
			t.Fatalf("%s: event %d: %v\ngot  %.300s\nwant %.300s", what, i+1, err, record.Data, events[i])
		}
	}
}

func TestRealEventsRoundTripUnchanged(t *testing.T) {
	t.Parallel()
	events := append(webhooks(t), awkwardEvents...)
	p := buildProgram(t)
	p.run("append shop/orders", "\ufeff"+strings.Join(events, "\r\n"))
	replayed := p.run("replay shop/orders -o jsonl", "")
	wantEvents(t, "replay", replayed, events)
	p.run("append shop/copy --records", replayed)
	wantEvents(t, "the copy", p.run("replay shop/copy", ""), events)

	for stream, line := range map[string]string{"bad/json": `{"name":}`, "bad/text": "{\"name\":\"Jos\xe9\"}"} {
		cmd := p.command("append "+stream, strings.Join(events[:300], "\n")+"\n"+line+"\n{}\n")
		if err := cmd.Run(); err == nil || !strings.Contains(fmt.Sprint(cmd.Stderr), "line 301: invalid") {
			t.Errorf("%q: %v: %s", line, err, cmd.Stderr)
		}
		wantEvents(t, stream, p.run("replay "+stream, ""), events[:300])
	}

	p.run("archive create shop.db", "")
	url, stop := p.serve()
	for _, event := range events {
		if event[0] == '[' {
			event = "[" + event + "]"
		}
		var body bytes.Buffer
		if err := json.Indent(&body, []byte(event), "", "\t"); err != nil {
			t.Fatal(err)
		}
		fetch(t, http.MethodPost, url+"/shop/posted", body.String())
	}
	wantEvents(t, "GET", readPages(t, url+"/shop/posted?"), events)
	if readPages(t, url+"/shop/orders?from=1h") != replayed {
		t.Error("GET and replay print the records differently")
	}
	findInConsole(t, url)
	stop()

	p.redis.Do("FLUSHALL")
	wantEvents(t, "replay from the archive", p.run("replay shop/orders --archive shop.db", ""), events)
	url, stop = p.serve()
	wantEvents(t, "GET from the archive", readPages(t, url+"/shop/posted?from=1h"), events)
	stop()
}

// findInConsole searches for the last of the awkward events, and opens it.
func findInConsole(t *testing.T, url string) {
	t.Helper()
	b, err := browser.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	page, err := b.Open(url+"/console/#/s/shop/orders", browser.View{Width: 1280, Height: 900})
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []string{
		`document.querySelectorAll(".feed button").length > 1`,
		`(s => { s.value = "customer.tier=gold"; return s.dispatchEvent(new Event("input")) })(document.querySelector(".panel [type=search]"))`,
		`[...document.querySelectorAll(".feed b")].map(b => b.textContent).join() === "paid"`,
		`(document.querySelector(".feed button").click(), true)`,
		`document.querySelector("dialog .json")?.innerText.includes('note: "<b>a, \\"b\\": {c}</b>"\nn: 18446744073709551615\nnone: []')`,
	} {
		if _, err := page.Until(step, time.Minute); err != nil {
			t.Fatal(err, page.Errors())
		}
	}
}
