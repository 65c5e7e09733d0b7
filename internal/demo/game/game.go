// Package game is the emoji code-breaking game that the bots of "evtlog demo" play.
//
// A round has a secret of six different emojis. Guesses go through one stream
// as work for the score consumer, which announces and appends what it decides
// to the feed. A second group on the feed tells players that they were beaten.
// Every handler is idempotent on the id of what it handles.
package game

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// Names in Redis.
const (
	DefaultQueue = "cm"

	Guesses = "guesses"
	Feed    = "feed"

	ScoreGroup  = "score"
	NotifyGroup = "notify"
)

// Options tune a game.
type Options struct {
	// Queue holds the game's streams. Zero means DefaultQueue.
	Queue string
	// Archive takes the feed before it is trimmed. nil keeps everything live.
	Archive archive.Archive
	// Hot is how many records of each stream stay in Redis. 0 means 10,000.
	Hot int64
	// Receipt is called with the id of every committed append. nil is not called.
	Receipt func(stream string, id evtid.ID)
	// Wrap, if not nil, wraps each handler.
	Wrap func(evtlog.Handler) evtlog.Handler
}

// Game is one running game. Make it with New, declare its streams and consumers
// to a runtime, then call Start. It is safe for concurrent use.
type Game struct {
	opts    Options
	guesses *runtime.Stream
	feed    *runtime.Stream
	mu      sync.Mutex
	table   *Table
	pending map[string]evtid.ID
	notices map[string][]Notice
	noticed map[evtid.ID]bool

	// joined is the round that people play. joining guards it; it is held while a
	// round is opened.
	joining sync.Mutex
	joined  string
	rounds  chan opened

	appending sync.RWMutex // read-locked during each append
}

// Notice tells a player that another one has taken the lead.
type Notice struct {
	// ID is the fact it follows from.
	ID    evtid.ID `json:"id"`
	Round string   `json:"round"`
	By    string   `json:"by"`
	Score int      `json:"score"`
}

// New returns a game that is not attached yet.
func New(opts Options) *Game {
	if opts.Hot == 0 {
		opts.Hot = 10_000
	}
	if opts.Queue == "" {
		opts.Queue = DefaultQueue
	}
	if opts.Receipt == nil {
		opts.Receipt = func(string, evtid.ID) {}
	}
	return &Game{
		opts: opts, table: NewTable(),
		pending: map[string]evtid.ID{}, notices: map[string][]Notice{}, noticed: map[evtid.ID]bool{},
		rounds: make(chan opened, 1),
	}
}

// Start opens the two streams, rebuilds the table from them, and starts the consumers.
func (g *Game) Start(ctx context.Context, rt *runtime.Runtime) (err error) {
	if g.guesses, err = rt.Open(ctx, g.stream(Guesses)); err != nil {
		return err
	}
	if g.feed, err = rt.Open(ctx, g.stream(Feed)); err != nil {
		return err
	}
	if err := g.rebuild(ctx); err != nil {
		return fmt.Errorf("rebuild the table: %w", err)
	}
	if err := g.consume(ctx, g.guesses.Group(ScoreGroup), evtlog.Typed(g.score)); err != nil {
		return err
	}
	return g.consume(ctx, g.feed.Group(NotifyGroup), g.notify)
}

func (g *Game) stream(name string) runtime.StreamConfig {
	cfg := runtime.StreamConfig{Name: evtlog.StreamName(g.opts.Queue + "/" + name), Archive: g.opts.Archive}
	if cfg.Archive != nil {
		cfg.Retention = evtlog.KeepLast(g.opts.Hot)
	}
	return cfg
}

func (g *Game) consume(ctx context.Context, group *runtime.Group, handler evtlog.Handler) error {
	if g.opts.Wrap != nil {
		handler = g.opts.Wrap(handler)
	}
	_, err := group.Consume(ctx, handler, runtime.ConsumerConfig{
		Name: group.Name() + "-1", Block: 200 * time.Millisecond, RetryMin: 50 * time.Millisecond,
	})
	return err
}

// rebuild reads both streams: the guesses have the rounds, the feed their scores and ends.
func (g *Game) rebuild(ctx context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for rec, err := range g.guesses.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		// The consumer dead-letters a record that does not decode.
		if work := (Work{}); rec.Unmarshal(&work) == nil && work.Kind == KindOpen {
			if err := g.table.Open(work); err != nil {
				return err
			}
		}
	}
	for fact, err := range g.feed.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		g.table.Apply(fact)
	}
	return nil
}

// Open starts a round and returns its name.
func (g *Game) Open(ctx context.Context, secret Code) (string, error) {
	round := "r" + strconv.FormatInt(time.Now().UnixNano(), 36)
	_, err := g.submit(ctx, Work{Kind: KindOpen, Round: round, Secret: secret.String()})
	return round, err
}

// Guess submits a guess as work. The id is the receipt; what it scored follows
// on the feed.
func (g *Game) Guess(ctx context.Context, round, player string, code Code) (evtid.ID, error) {
	return g.submit(ctx, Work{Kind: KindGuess, Round: round, Player: player, Code: code.String()})
}

func (g *Game) submit(ctx context.Context, work Work) (evtid.ID, error) {
	data, err := evtlog.Marshal(work)
	if err != nil {
		return evtid.ID{}, err
	}
	g.appending.RLock()
	defer g.appending.RUnlock()
	id, err := g.guesses.Append(ctx, data...)
	var uncertain *evtlog.UncertainError
	if errors.As(err, &uncertain) {
		id, err = uncertain.ID, g.guesses.Resolve(ctx, uncertain.ID)
	}
	if err == nil {
		g.opts.Receipt(Guesses, id)
	}
	return id, err
}

// HoldAppends calls f while the game appends nothing.
func (g *Game) HoldAppends(f func() error) error {
	g.appending.Lock()
	defer g.appending.Unlock()
	return f()
}

// Feed returns the handle on the feed, to read rounds back.
func (g *Game) Feed() *runtime.Stream { return g.feed }

// Notices returns who has beaten a player.
func (g *Game) Notices(player string) []Notice {
	g.mu.Lock()
	defer g.mu.Unlock()
	return append([]Notice{}, g.notices[player]...)
}

// score handles the work: it decides, then announces and appends the verdict.
func (g *Game) score(ctx context.Context, d evtlog.Delivery, work Work) error {
	// One call runs at a time; the lock is for the readers of other goroutines.
	g.mu.Lock()
	defer g.mu.Unlock()
	switch work.Kind {
	case KindOpen:
		return g.open(ctx, d, work)
	case KindGuess:
		return g.guess(ctx, d, work)
	default:
		return fmt.Errorf("work %s has the unknown kind %q", d.ID, work.Kind)
	}
}

func (g *Game) open(ctx context.Context, d evtlog.Delivery, work Work) error {
	if err := g.table.Open(work); err != nil {
		return err
	}
	if g.table.Opened(work.Round) {
		return nil
	}
	return g.announce(ctx, EventOpened, d.ID, evtlog.F(evtlog.KeyField, work.Round))
}

func (g *Game) guess(ctx context.Context, d evtlog.Delivery, work Work) error {
	v, err := g.table.Judge(d.ID, work)
	if err != nil || v.Late {
		return err
	}
	if !v.Repeat {
		fields := []evtlog.Field{
			evtlog.F(evtlog.KeyField, v.Round), evtlog.F("player", v.Player),
			evtlog.F("code", v.Code.String()), evtlog.F("off", offText(v.Off)), evtlog.F("score", strconv.Itoa(v.Score)),
		}
		if v.Beats != "" {
			fields = append(fields, evtlog.F("beats", v.Beats))
		}
		if err := g.announce(ctx, EventScored, d.ID, fields...); err != nil {
			return err
		}
	}
	if g.table.Cracked(v.Round) {
		return g.announce(ctx, EventSettled, d.ID, evtlog.F(evtlog.KeyField, v.Round), evtlog.F("winner", v.Player))
	}
	return nil
}

// announce appends and publishes one fact about the work item with the given
// id, and applies it to the table. If the outcome of an append is not known, it is
// resolved first: a second append could write the fact twice.
func (g *Game) announce(ctx context.Context, event string, work evtid.ID, fields ...evtlog.Field) error {
	g.appending.RLock()
	defer g.appending.RUnlock()
	key := event + " " + work.String()
	id, open := g.pending[key]
	if open {
		err := g.feed.Resolve(ctx, id)
		var uncertain *evtlog.UncertainError
		switch {
		case errors.As(err, &uncertain):
			return err
		case err != nil:
			open = false // it never was written: append it now
		}
		delete(g.pending, key)
	}
	if !open {
		var err error
		id, err = g.feed.Announce(ctx, event, append([]evtlog.Field{evtlog.F("job", work.String())}, fields...)...)
		var uncertain *evtlog.UncertainError
		if errors.As(err, &uncertain) {
			g.pending[key] = uncertain.ID
		}
		if err != nil {
			return err
		}
	}
	g.opts.Receipt(Feed, id)
	g.table.Apply(evtlog.Record{ID: id, Fields: append([]evtlog.Field{evtlog.F("event", event), evtlog.F("job", work.String())}, fields...)})
	return nil
}

// notify handles the feed: it tells the player who lost the lead.
func (g *Game) notify(_ context.Context, d evtlog.Delivery) error {
	beaten, ok := d.Get("beats")
	if !ok {
		return nil
	}
	round, _ := d.Get(evtlog.KeyField)
	by, _ := d.Get("player")
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.noticed[d.ID] {
		return nil
	}
	g.noticed[d.ID] = true
	g.notices[beaten] = append(g.notices[beaten], Notice{ID: d.ID, Round: round, By: by, Score: scoreOf(d.Record)})
	return nil
}

func scoreOf(fact evtlog.Record) int {
	text, _ := fact.Get("score")
	score, err := strconv.Atoi(text)
	if err != nil {
		return 0
	}
	return score
}
