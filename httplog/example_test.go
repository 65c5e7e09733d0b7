package httplog_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// This example mounts the handler under a prefix, and appends and reads a record over HTTP.
func ExampleNew() {
	dir, err := os.MkdirTemp("", "events")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		panic(err)
	}
	defer rt.Stop(ctx)
	_, err = rt.Open(ctx, runtime.StreamConfig{Name: "cm/feed"})
	if err != nil {
		panic(err)
	}
	streams, err := httplog.New(rt, httplog.Options{Authorize: httplog.Public})
	if err != nil {
		panic(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/streams/", http.StripPrefix("/streams", streams))
	site := httptest.NewServer(mux)
	defer site.Close()

	resp, err := http.Post(site.URL+"/streams/cm/feed", "application/json", strings.NewReader(`{"event":"hello"}`))
	if err != nil {
		panic(err)
	}
	resp.Body.Close()
	fmt.Println(resp.Status)
	resp, err = http.Get(site.URL + "/streams/cm/feed?offset=-1")
	if err != nil {
		panic(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	fmt.Println(strings.Contains(string(body), `"data":{"event":"hello"}`), err)
	// Output:
	// 204 No Content
	// true <nil>
}
