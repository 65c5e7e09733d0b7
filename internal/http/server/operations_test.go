package server

import (
	"io"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestReadersRunOneLargeOperationAtATime(t *testing.T) {
	t.Parallel()
	s := start(t, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "a/b"}},
		HTTP: HTTP{Tokens: writeTempFile(t, reader+" read\n"+operator+" admin")},
	})
	const path = operation.Path + "?name=ListStreams"
	large := "{}" + strings.Repeat(" ", 10_000)
	want := func(what, token, body string, status int) {
		if res := askPublic(t, s, token, "POST", path, body); res.Code != status {
			t.Errorf("%s: %d %s; want %d", what, res.Code, res.Body, status)
		}
	}
	body, upload := io.Pipe()
	req := httptest.NewRequest("POST", path, body)
	req.Header.Set("Authorization", "Bearer "+reader)
	req.Header.Set("Content-Type", "application/json")
	var first sync.WaitGroup
	first.Go(func() { s.public.server.Handler.ServeHTTP(httptest.NewRecorder(), req) })
	io.WriteString(upload, large) // returns when the handler has read it

	want("a second large operation", reader, large, 503)
	want("a small operation", reader, "{}", 200)
	want("a large operation of an administrator", operator, large, 200)
	upload.Close()
	first.Wait()
	want("a large operation afterwards", reader, large, 200)
}
