package console_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// This example mounts the console under a prefix, and allows only one user to make changes.
func Example() {
	dir, err := os.MkdirTemp("", "events")
	must(err)
	defer os.RemoveAll(dir)
	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	must(err)
	defer func() { must(rt.Stop(ctx)) }()
	_, err = rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	must(err)

	pages, err := console.New(rt, console.Options{
		Authorize: func(r *http.Request, a console.Action) error {
			if user, _, _ := r.BasicAuth(); user != "ada" {
				return errors.New("only ada may " + a.Do + " a group")
			}
			return nil
		},
	})
	must(err)
	mux := http.NewServeMux()
	mux.Handle("/console/", http.StripPrefix("/console", pages))

	reply := httptest.NewRecorder()
	mux.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/console/", nil))
	fmt.Println(reply.Code, reply.Header().Get("Content-Type"))
	// Output: 200 text/html; charset=utf-8
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
