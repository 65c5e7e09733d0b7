package server

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const sender, otherSender = "0123456789abcdef-sender", "0123456789abcdef-other-sender"

func startWithSenders(t *testing.T) *Server {
	t.Helper()
	return start(t, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "hooks/*"}},
		HTTP: HTTP{Tokens: writeTempFile(t, writer+" append\n"+sender+" write-only\n"+otherSender+" write-only")},
	})
}

// askPublic passes a request to the handler of the public port. headers are pairs of name and value.
func askPublic(t *testing.T, s *Server, token, method, path, body string, headers ...string) *httptest.ResponseRecorder {
	req := httptest.NewRequestWithContext(wait.Context(t), method, s.URL()+path, strings.NewReader(body))
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res := httptest.NewRecorder()
	s.public.server.Handler.ServeHTTP(res, req)
	return res
}

func TestAPutTellsAWriteOnlyTokenNothing(t *testing.T) {
	t.Parallel()
	s := startWithSenders(t)
	if res := askPublic(t, s, writer, "PUT", "/hooks/a?key=ada", "1"); res.Code != http.StatusCreated {
		t.Fatal(res.Code, res.Body)
	}
	for _, c := range []struct {
		stored, absent, body string
		want                 int
	}{
		{"/hooks/a?key=ada", "/hooks/a?key=bob", "2", 403},
		{"/hooks/a", "/hooks/new", "", 200},
	} {
		stored, absent := askPublic(t, s, sender, "PUT", c.stored, c.body), askPublic(t, s, sender, "PUT", c.absent, c.body)
		if stored.Code != c.want || !reflect.DeepEqual(stored, absent) {
			t.Errorf("want two equal replies with the status %d:\n%s: %v\n%s: %v", c.want, c.stored, stored, c.absent, absent)
		}
	}
	wantOpen(t, s, "hooks/a", "hooks/new")
}

func TestAWriteOnlyTokenIsDeduplicatedOnlyAgainstItself(t *testing.T) {
	t.Parallel()
	s := startWithSenders(t)
	const path = "/hooks/idempotent?key=ada"
	headers := []string{"Idempotency-Key", "order-1"}
	for _, token := range []string{writer, sender, otherSender} {
		for _, want := range []string{"", "true"} {
			res := askPublic(t, s, token, "POST", path, "1", headers...)
			if got := res.Header().Get("Idempotent-Replayed"); res.Code >= 300 || got != want {
				t.Errorf("%s with %s: %d, and Idempotent-Replayed is %q; want %q", path, token, res.Code, got, want)
			}
		}
		res := askPublic(t, s, token, "POST", path, "2", headers...)
		if res.Code < 400 || !strings.Contains(res.Body.String(), `"`+headers[1]+`"`) {
			t.Errorf("%s with %s and another event: %d %s", path, token, res.Code, res.Body)
		}
	}
}
