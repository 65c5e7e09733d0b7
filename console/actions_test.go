package console

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

func TestPositionOf(t *testing.T) {
	now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	id, err := evtid.Make(now.UnixMilli(), 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]evtid.ID{
		"head": {}, "end": evtid.Max, id.String(): id,
		"12 min ago": before(now.Add(-12 * time.Minute)), "90s": before(now.Add(-90 * time.Second)),
		"5 minutes ago": before(now.Add(-5 * time.Minute)), "1 second ago": before(now.Add(-time.Second)),
		"2 hours ago": before(now.Add(-2 * time.Hour)), " 2026-05-01T11:00:00Z ": before(now.Add(-time.Hour)),
	} {
		if got, err := positionOf(text, now); err != nil || got != want {
			t.Errorf("%q is read as %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "soon", "-5m"} {
		if _, err := positionOf(text, now); err == nil {
			t.Errorf("%q is taken for a position", text)
		}
	}
}

// post sends an action and returns what the page would show.
func (s site) post(a Action, header ...string) (status int, text string) {
	s.t.Helper()
	body, err := json.Marshal(a)
	if err != nil {
		s.t.Fatal(err)
	}
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.URL+"/ops/console/act", bytes.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	res, err := s.Client().Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return res.StatusCode, string(answer)
}

func TestActions(t *testing.T) {
	t.Parallel()
	var asked []string
	s := serve(t, Options{Authorize: func(r *http.Request, a Action) error {
		asked = append(asked, a.Do)
		if r.Header.Get("X-User") != "ada" {
			return errors.New("log in first")
		}
		return nil
	}}, ok)
	s.append(5)
	s.events("live?stream=cm/feed", "", func(name, _, data string) bool {
		return name == "frame" && strings.Contains(data, `"total":5`) && strings.Contains(data, `"lag":0,"known":true`)
	})
	pause := Action{Do: Pause, Stream: "cm/feed", Group: "notify"}
	if status, text := s.post(pause); status != http.StatusForbidden || !strings.Contains(text, "log in first") {
		t.Errorf("without a log-in: %d %s", status, text)
	}
	if status, text := s.post(pause, "X-User", "ada", "Sec-Fetch-Site", "cross-site"); status != http.StatusForbidden || len(asked) != 1 {
		t.Errorf("from another site: %d %s", status, text)
	}
	move := Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "head", DryRun: true}
	for _, c := range []struct {
		action Action
		status int
		text   string
	}{
		{pause, http.StatusOK, "Paused"},
		{move, http.StatusOK, "Repeats 5 records, skips none"},
		{Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "head"}, http.StatusOK, "Moved. It repeats 5 records"},
		{Action{Do: Resume, Stream: "cm/feed", Group: "notify"}, http.StatusOK, "Resumed"},
		{Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "soon"}, http.StatusConflict, "is no position"},
		{Action{Do: Pause, Stream: "cm/feed", Group: "unknown"}, http.StatusConflict, "unknown"},
		{Action{Do: "explode", Stream: "cm/feed"}, http.StatusConflict, "explode"},
		{Action{Do: Pause, Stream: "cm/other"}, http.StatusNotFound, "cm/other"},
	} {
		if status, text := s.post(c.action, "X-User", "ada"); status != c.status || !strings.Contains(text, c.text) {
			t.Errorf("%+v: %d %s", c.action, status, text)
		}
	}
}

func TestReadOnlyUnlessAuthorized(t *testing.T) {
	t.Parallel()
	s := serve(t, Options{}, ok)
	if status, text := s.post(Action{Do: Pause, Stream: "cm/feed", Group: "notify"}); status != http.StatusForbidden || !strings.Contains(text, "read only") {
		t.Errorf("%d %s", status, text)
	}
	if _, page := s.get("", nil); strings.Contains(page, "data-change") {
		t.Error("the page offers changes")
	}
}

func before(t time.Time) evtid.ID { id, _ := evtid.Before(t); return id }
