package main

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"time"

	"github.com/evtlog/evtlog"
)

//go:embed page
var files embed.FS

var (
	validPlayer = regexp.MustCompile(`^[a-z0-9-]{1,16}$`).MatchString

	errBadGuess  = fmt.Errorf("invalid guess: player must be 1 to 16 lowercase letters, digits or hyphens, and code must be %d different emojis from %s", codeLength, emojis)
	errBadAfter  = errors.New(`invalid parameter "after": must be a record ID`)
	errBadWindow = errors.New(`invalid time range: "from" and "to" must be times such as 2026-01-31T14:30:00Z, in ascending order`)
)

// site serves the game over HTTP. It does not mount httplog or the console, because they would
// expose the records that contain each round's secret.
type site struct {
	game *game
}

func (s site) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, files, "page/index.html") })
	mux.Handle("GET /page/", http.FileServerFS(files))
	mux.HandleFunc("GET /announcements", s.announcements)
	mux.Handle("POST /rounds", reply(s.join))
	mux.Handle("POST /rounds/{round}/guesses", reply(s.guess)) // ?player&code
	mux.Handle("GET /rounds/{round}", reply(s.resume))         // ?after
	mux.Handle("GET /rounds/{round}/replay", reply(s.replay))  // ?from&to
	mux.Handle("GET /players/{player}", reply(s.player))
	mux.Handle("GET /leaderboard", reply(s.leaderboard))
	return http.NewCrossOriginProtection().Handler(mux)
}

// announcements streams the announcements from all servers to a browser as server-sent events. It
// ends the response if announcements may have been lost, so that the page reconnects and catches up
// from the log.
func (s site) announcements(w http.ResponseWriter, r *http.Request) {
	announcements, err := s.game.rt.Subscribe(r.Context(), "codemojex")
	if err != nil {
		fail(w, r, err)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	out := http.NewResponseController(w)
	_ = out.Flush()
	for a, err := range announcements {
		if err != nil {
			return
		}
		data, _ := json.Marshal(flatten(a)) // a map of strings cannot fail
		fmt.Fprintf(w, "data: %s\n\n", data)
		_ = out.Flush()
	}
}

// flatten converts an announcement to the JSON object that the page expects.
func flatten(a evtlog.Announcement) map[string]string {
	members := map[string]string{"event": a.Event, "round": a.Job}
	for _, field := range a.Extra {
		members[field.Name] = field.Value
	}
	if !a.ID.IsZero() {
		members["id"] = a.ID.String()
		members["at"] = a.ID.Time().UTC().Format(time.RFC3339Nano)
	}
	return members
}

// join returns the name of the open round. If the newest round is over, it opens the next one.
func (s site) join(ctx context.Context, _ *http.Request) (any, error) {
	number, err := s.game.latestRound(ctx)
	if err != nil {
		return nil, err
	}
	for ; ; number++ {
		if err := s.game.open(ctx, roundName(number)); !errors.Is(err, errOver) {
			return roundName(number), err
		}
	}
}

func (s site) guess(ctx context.Context, r *http.Request) (any, error) {
	name := r.PathValue("round")
	player, code := r.FormValue("player"), r.FormValue("code")
	if !validPlayer(player) || !validCode(code) {
		return nil, errBadGuess
	}
	return s.game.guess(ctx, name, player, code)
}

func (s site) resume(ctx context.Context, r *http.Request) (any, error) {
	var after evtlog.ID
	if err := after.UnmarshalText([]byte(r.FormValue("after"))); err != nil {
		return nil, errBadAfter
	}
	announcements, err := s.game.resume(ctx, r.PathValue("round"), after)
	if err != nil {
		return nil, err
	}
	missed := []map[string]string{}
	for _, a := range announcements {
		missed = append(missed, flatten(a))
	}
	return map[string]any{"missed": missed, "now": s.game.rt.Now()}, nil
}

func (s site) replay(ctx context.Context, r *http.Request) (any, error) {
	from, errFrom := time.Parse(time.RFC3339, r.FormValue("from"))
	to, errTo := time.Parse(time.RFC3339, r.FormValue("to"))
	window, err := evtlog.Between(from, to)
	if errors.Join(errFrom, errTo, err) != nil {
		return nil, errBadWindow
	}
	return s.game.replay(ctx, r.PathValue("round"), window)
}

func (s site) player(ctx context.Context, r *http.Request) (any, error) {
	state, _, err := s.game.players.State(ctx, r.PathValue("player"))
	return state, err
}

func (s site) leaderboard(ctx context.Context, _ *http.Request) (any, error) {
	return s.game.leaderboard(ctx)
}

// reply sends the result of handle as JSON, or its error as text.
func reply(handle func(context.Context, *http.Request) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		result, err := handle(ctx, r)
		if err != nil {
			fail(w, r, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(result)
	})
}

func fail(w http.ResponseWriter, r *http.Request, err error) {
	switch {
	case errors.Is(err, errBadGuess), errors.Is(err, errBadAfter), errors.Is(err, errBadWindow):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, evtlog.ErrBadField): // the name in the path is not a valid record key
		http.Error(w, "invalid name in the path: too long or contains a NUL byte", http.StatusBadRequest)
	case errors.Is(err, errNoRound):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, errOver), errors.Is(err, errStillOpen):
		http.Error(w, err.Error(), http.StatusConflict)
	default:
		// Other errors can quote a record, and thus a secret, so they are not sent to the client.
		slog.WarnContext(r.Context(), "request failed", "path", r.URL.Path, "err", err)
		http.Error(w, "the event log is unavailable; retry the request", http.StatusServiceUnavailable)
	}
}
