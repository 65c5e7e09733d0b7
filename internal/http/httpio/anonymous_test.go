package httpio

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// gatedServer returns an unstarted server without timeouts, on which the path /token counts as authenticated.
func gatedServer(t *testing.T) (*httptest.Server, *gate) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }))
	s.Listener = LimitAnonymous(s.Config, s.Listener, func(r *http.Request) bool { return r.URL.Path == "/token" })
	t.Cleanup(s.Close)
	return s, s.Listener.(*gate)
}

// sendRaw opens a connection and sends text. The channel is closed when the connection ends.
func sendRaw(t *testing.T, s *httptest.Server, text string) (net.Conn, <-chan struct{}) {
	t.Helper()
	c, err := net.Dial("tcp", s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	io.WriteString(c, text)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		io.Copy(io.Discard, c)
	}()
	return c, ended
}

func TestNewClientDisplacesTheOldestAnonymousConnection(t *testing.T) {
	t.Parallel()
	s, g := gatedServer(t)
	g.anonymous.limit, g.grace = 2, time.Millisecond
	s.Start()
	_, oldest := sendRaw(t, s, "GET / HTTP/1.1\r\n")
	sendRaw(t, s, "")
	res, err := s.Client().Get(s.URL + "/token")
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	wait.Receive(t, "the end of the oldest connection", oldest)
}

func TestNewClientWaitsWhileAnotherAuthenticates(t *testing.T) {
	t.Parallel()
	s, g := gatedServer(t)
	g.anonymous.limit, g.grace = 1, time.Hour
	s.Start()
	slow, slowEnded := sendRaw(t, s, "GET /token HTTP/1.1\r\nHost: h\r\n")
	_, served := sendRaw(t, s, "GET /token HTTP/1.0\r\n\r\n")
	wait.For(t, "the slots to be full", func() bool { return g.untilRoom() > 0 })
	io.WriteString(slow, "\r\n")
	wait.Receive(t, "the second response", served)
	select {
	case <-slowEnded:
		t.Error("the slow client was disconnected")
	default:
	}
}

func TestUnreadAnonymousHTTP2ResponsesAreLimited(t *testing.T) {
	t.Parallel()
	s, g := gatedServer(t)
	g.multiplexed.limit = 2
	s.Config.Protocols = &http.Protocols{}
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	frame := func(kind, flags, stream byte, payload string) string {
		return string([]byte{0, 0, byte(len(payload)), kind, flags, 0, 0, 0, stream}) + payload
	}
	text := "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, "\x00\x04\x00\x00\x00\x00") // SETTINGS with a window of zero
	for _, stream := range []byte{1, 3, 5} {
		text += frame(1, 5, stream, "\x82\x86\x84") // HEADERS for GET /
	}
	_, ended := sendRaw(t, s, text)
	wait.Receive(t, "the end of the connection", ended)
}
