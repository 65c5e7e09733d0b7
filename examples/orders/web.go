package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/evtlog/evtlog"
)

func routes(s service, table projection) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /orders", reply(func(r *http.Request, body order) (any, error) {
		return s.place(r.Context(), r.Header.Get("Idempotency-Key"), body.event)
	}))
	mux.Handle("POST /orders/{id}", reply(func(r *http.Request, body order) (any, error) {
		return s.change(r.Context(), r.Header.Get("Idempotency-Key"), r.PathValue("id"), body.Version, body.Status)
	}))
	mux.Handle("GET /orders/{id}", reply(func(r *http.Request, _ order) (any, error) {
		return s.load(r.Context(), r.PathValue("id"), evtlog.ID{})
	}))
	mux.Handle("GET /totals", reply(func(r *http.Request, _ order) (any, error) { return table.totals(r.Context()) }))
	return http.TimeoutHandler(mux, 30*time.Second, "request timed out, and its outcome is uncertain; retry with the same Idempotency-Key")
}

// reply calls handle with the body of a POST, and sends its result as JSON, or its error as text.
func reply(handle func(*http.Request, order) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var body order
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil && r.Method == http.MethodPost {
			http.Error(w, fmt.Sprint("invalid request body: ", err), http.StatusBadRequest)
			return
		}
		result, err := handle(r, body)
		switch {
		case errors.Is(err, errNoOrder):
			http.Error(w, err.Error(), http.StatusNotFound)
		case errors.Is(err, errBadRequest):
			http.Error(w, err.Error(), http.StatusBadRequest)
		case errors.Is(err, evtlog.ErrConflict):
			http.Error(w, "the order was changed by another request; get its current version and try again", http.StatusConflict)
		case errors.Is(err, evtlog.ErrIdempotencyMismatch):
			http.Error(w, "the Idempotency-Key was already used for a different request; use a new key", http.StatusUnprocessableEntity)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(result)
		}
	}
}
