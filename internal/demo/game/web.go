package game

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

//go:embed assets
var assets embed.FS

// maxBody is the largest request body in bytes.
const maxBody = 4 << 10

// policy lets the page load only what this server has.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'"

// Handler serves the game over HTTP. console is the handler of the console, whose
// drawing and colours the page shares.
//
//	GET  /                             the page to play on
//	POST /rounds                       join the round that is played → {"round","players"}
//	POST /rounds/{round}/guesses       {"player","code"} → 202 {"id"}
//	GET  /rounds/{round}/guesses/{id}  what the guess scored, as soon as that is known
//	GET  /live?round=…                 what happens in a round, as server-sent events
//	GET  /rounds/{round}/replay        the facts of a settled round, one JSON object a line
//	GET  /players/{player}/notices     who has beaten a player
func (g *Game) Handler(console http.Handler) http.Handler {
	index := template.Must(template.ParseFS(assets, "assets/index.html"))
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_ = index.Execute(w, map[string]any{"Feed": g.opts.Queue + "/" + Feed})
	})
	mux.Handle("GET /assets/", http.FileServerFS(assets))
	mux.Handle("/console/", http.StripPrefix("/console", console))
	mux.HandleFunc("POST /rounds", g.postRound)
	mux.HandleFunc("POST /rounds/{round}/guesses", g.postGuess)
	mux.HandleFunc("GET /rounds/{round}/guesses/{id}", g.getGuess)
	mux.HandleFunc("GET /rounds/{round}/replay", g.getReplay)
	mux.HandleFunc("GET /players/{player}/notices", func(w http.ResponseWriter, r *http.Request) {
		writeJSON(w, http.StatusOK, g.Notices(r.PathValue("player")))
	})
	mux.HandleFunc("GET /live", g.live)
	safe := http.NewCrossOriginProtection().Handler(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		safe.ServeHTTP(w, r)
	})
}

func (g *Game) postRound(w http.ResponseWriter, r *http.Request) {
	round, err := g.Join(r.Context())
	if err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusCreated, map[string]any{"round": round, "players": Rivals})
}

func (g *Game) postGuess(w http.ResponseWriter, r *http.Request) {
	var in struct{ Player, Code string }
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody)).Decode(&in); err != nil {
		http.Error(w, fmt.Sprintf("the body must be {\"player\",\"code\"}: %v", err), http.StatusBadRequest)
		return
	}
	code, err := ParseCode(in.Code)
	if err != nil || in.Player == "" {
		http.Error(w, fmt.Sprintf("a guess needs a player and a code: %v", err), http.StatusBadRequest)
		return
	}
	id, err := g.Guess(r.Context(), r.PathValue("round"), in.Player, code)
	if err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusAccepted, map[string]evtid.ID{"id": id})
}

// guessTime is how long a player waits for a verdict.
const guessTime = 10 * time.Second

// getGuess replies with what a guess scored. Only the player knows its id until the round is
// over. A guess without a verdict at the end of the round came too late.
//
// getGuess reads the whole round, because the ids of two streams have no common order: a verdict
// can have a lower id than its guess.
func (g *Game) getGuess(w http.ResponseWriter, r *http.Request) {
	id, err := evtid.Parse(r.PathValue("id"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	round := r.PathValue("round")
	after, err := g.opening(r.Context(), round) // older records may need the archive
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), guessTime)
	defer cancel()
	for fact, err := range g.feed.Key(round).Follow(ctx, after) {
		if err != nil {
			continue // Redis does not reply; the next record follows once it does
		}
		event, _ := fact.Get("event")
		job, _ := fact.Get("job")
		switch {
		case event == EventScored && job == id.String():
			off, _ := fact.Get("off")
			writeJSON(w, http.StatusOK, map[string]any{"score": scoreOf(fact), "off": numbers(off)})
			return
		case event == EventSettled:
			writeJSON(w, http.StatusOK, map[string]any{"late": true})
			return
		}
	}
	http.Error(w, "the guess is not scored yet; ask again", http.StatusGatewayTimeout)
}

// window returns the part of the feed that has a round's facts. known is false before its
// opening is there.
func (g *Game) window(round string) (w evtlog.Window, known bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.table.Window(round)
}

func (g *Game) settled(round string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.table.Settled(round)
}

// numbers reads what offText wrote.
func numbers(text string) (all []int) {
	for _, part := range strings.Fields(text) {
		n, _ := strconv.Atoi(part)
		all = append(all, n)
	}
	return all
}

// Fact is one line of a replay.
type Fact struct {
	ID     evtid.ID          `json:"id"`
	At     time.Time         `json:"at"`
	Source string            `json:"source"`
	Fields map[string]string `json:"fields"`
}

// ErrUnknownRound: no such round was opened.
var ErrUnknownRound = errors.New("unknown round")

// Replay reads the facts of a round in mint order: the feed between its opening
// and its settling, from archive and live stream as one. Rounds that were played
// at the same time are left out.
func (g *Game) Replay(ctx context.Context, round string) (iter.Seq2[Fact, error], error) {
	w, known := g.window(round)
	if !known {
		return nil, fmt.Errorf("%w %q", ErrUnknownRound, round)
	}
	return func(yield func(Fact, error) bool) {
		for r, err := range g.feed.Read(ctx, w) {
			if err != nil {
				yield(Fact{}, err)
				return
			}
			if name, _ := r.Get(evtlog.KeyField); name == round && !yield(factOf(r), nil) {
				return
			}
		}
	}, nil
}

func factOf(r evtlog.Record) Fact {
	f := Fact{ID: r.ID, At: r.ID.Time(), Source: r.Source.String(), Fields: map[string]string{}}
	for _, field := range r.Fields {
		f.Fields[field.Name] = field.Value
	}
	return f
}

func (g *Game) getReplay(w http.ResponseWriter, r *http.Request) {
	facts, err := g.Replay(r.Context(), r.PathValue("round"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	if !g.settled(r.PathValue("round")) {
		http.Error(w, "the round is still played; its guesses are secret until it is over", http.StatusConflict)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	enc := json.NewEncoder(w)
	for f, err := range facts {
		if err != nil {
			// The status line is gone: the broken-off body is the signal.
			panic(http.ErrAbortHandler)
		}
		if enc.Encode(f) != nil {
			return
		}
	}
}

// live sends what happens in a round, from its opening on, as server-sent events. The id
// of an event is that of the record, so a browser that was cut off continues after the
// last one it has. What would give the secret away is left out.
func (g *Game) live(w http.ResponseWriter, r *http.Request) {
	round := r.URL.Query().Get("round")
	after, err := evtid.Parse(r.Header.Get("Last-Event-ID"))
	if err != nil {
		after, err = g.opening(r.Context(), round)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	out := http.NewResponseController(w)
	if out.Flush() != nil {
		return
	}
	for fact, err := range g.feed.Follow(r.Context(), after) {
		if name, _ := fact.Get(evtlog.KeyField); err != nil || name != round {
			continue
		}
		f := factOf(fact)
		for _, secret := range []string{"code", "off", "job"} {
			delete(f.Fields, secret)
		}
		data, err := json.Marshal(f)
		if err != nil {
			return
		}
		if _, err = fmt.Fprintf(w, "id: %s\ndata: %s\n\n", f.ID, data); err != nil || out.Flush() != nil {
			return
		}
	}
}

// opening waits until a round stands in the feed, and returns the id before it.
func (g *Game) opening(ctx context.Context, round string) (evtid.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, guessTime)
	defer cancel()
	for {
		if w, known := g.window(round); known {
			return w.After, nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return evtid.ID{}, fmt.Errorf("%w %q", ErrUnknownRound, round)
		}
	}
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}

// writeError replies to a failed append. An uncertain one is not an error of the
// client's: it must not be sent again under a new id.
func writeError(w http.ResponseWriter, err error) {
	var uncertain *evtlog.UncertainError
	if errors.As(err, &uncertain) {
		writeJSON(w, http.StatusAccepted, map[string]any{"id": uncertain.ID, "uncertain": true})
		return
	}
	http.Error(w, err.Error(), http.StatusServiceUnavailable)
}
