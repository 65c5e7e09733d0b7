package main

import (
	"embed"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/runtime"
)

//go:embed index.html
var page embed.FS

func routes(rt *runtime.Runtime, game *matches) (http.Handler, error) {
	spectators, err := httplog.New(rt, httplog.Options{
		Authorize: func(_ *http.Request, stream evtlog.StreamName, access httplog.Access) error {
			if stream != game.events.Name() || access != httplog.Read {
				return errors.New("spectators may only read game/matches")
			}
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", http.FileServerFS(page))
	mux.Handle("/game/", spectators)
	mux.Handle("POST /matches", reply(func(r *http.Request) (any, error) { return game.start(r.Context()) }))
	mux.Handle("POST /matches/{name}", reply(func(r *http.Request) (any, error) {
		return game.guess(r.Context(), r.Header.Get("Idempotency-Key"), r.PathValue("name"), r.FormValue("player"), r.FormValue("code"))
	}))
	return http.NewCrossOriginProtection().Handler(mux), nil
}

// reply sends the result of handle as JSON, or its error as text.
func reply(handle func(*http.Request) (any, error)) http.Handler {
	return http.TimeoutHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch result, err := handle(r); {
		case errors.Is(err, errNoMatch):
			http.Error(w, err.Error(), http.StatusNotFound)
		case errors.Is(err, errBadGuess), errors.Is(err, errOver):
			http.Error(w, err.Error(), http.StatusBadRequest)
		case errors.Is(err, evtlog.ErrIdempotencyMismatch):
			http.Error(w, "this Idempotency-Key belongs to another guess; use a new one", http.StatusUnprocessableEntity)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(result)
		}
	}), 30*time.Second, "the log is unavailable; the turn counts if it appears in the match")
}
