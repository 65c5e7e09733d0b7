package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

func TestErrorSuggestsACommandWithTheQuotedDirectory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "my events")
	openOrders(t, startProgram(t, dir, ""))
	want := `"evtlog dead list shop/orders --all --data '` + dir + `'"`
	wantExit(t, exitNotFound, want, "", "dead", "list", "shop/orders", "--id", "EVT0SxCuMvOgPw", "--data", dir)
}

func TestConsoleOfAProgramKnowsTheDirectoryForItsCommands(t *testing.T) {
	t.Parallel()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	noError(t, err)
	pages, err := console.New(startProgram(t, dir, ""), console.Options{})
	noError(t, err)
	page := httptest.NewRecorder()
	pages.ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	if want := `data-directory="` + dir + `"`; !strings.Contains(page.Body.String(), want) {
		t.Errorf("the page lacks %s", want)
	}
}

// pasteSuggestion runs the first command that a message suggests, and expects a text in its output.
func pasteSuggestion(t *testing.T, message, want string) {
	t.Helper()
	line, found := strings.CutPrefix(suggestionPattern.FindString(message), `run "evtlog `)
	if !found {
		t.Fatalf("no command in: %s", message)
	}
	operator{t, nil}.run(strings.NewReplacer(`"`, "", "'", "").Replace(line), true, want)
}

func TestRefusedExpireSuggestsItsPreview(t *testing.T) {
	t.Parallel()
	old := time.Now().Add(-48 * time.Hour)
	err := runWriter(t, dirWithRecordAt(t, old), "", runtime.StreamConfig{Expire: time.Hour})
	pasteSuggestion(t, fmt.Sprint(err), "1 record,")

	file := filepath.Join(t.TempDir(), "shop.db")
	wantExit(t, exitOK, "", "", "archive", "create", file)
	for _, store := range []string{fmt.Sprintf("data: %q", t.TempDir()), fmt.Sprintf("archive: {file: %q}", file)} {
		redis := redistest.Start(t)
		redis.Do("XADD", "emq:{q}:stream:s", fmt.Sprint(old.UnixMilli(), "-0"), "data", "0")
		config := fmt.Sprintf(`{%s, redis: {url: %q}, streams: [{name: q/s, expire: 1h}]}`, store, redis.URL())
		_, _, stderr := cli(t, "", "serve", "--config", writeFile(t, "evtlog.yaml", config), "--listen", "127.0.0.1:0", "--health", "off")
		pasteSuggestion(t, stderr, "1 record,")
	}
}
