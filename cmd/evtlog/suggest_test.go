package main

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/console"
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
