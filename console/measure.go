package console

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/runtime"
)

// whileWatched calls measure again and again while a page is open, and at once after a
// signal on now. measure returns how long to rest.
func (c *collector) whileWatched(now <-chan struct{}, measure func(began time.Time) (rest time.Duration)) {
	for {
		c.mu.Lock()
		watched := c.viewers > 0
		c.mu.Unlock()
		rest := time.Hour
		if watched {
			rest = measure(time.Now())
		}
		select {
		case <-time.After(rest):
		case <-now:
		case <-c.ended:
			return
		}
	}
}

// measure measures the groups and how far the archive reaches. If that takes long, it is
// done less often.
func (c *collector) measure(began time.Time) (rest time.Duration) {
	counts := c.source.counts(began)
	for _, s := range c.open() {
		if err := c.measureGroups(s, counts, began); err != nil {
			c.doubt(err)
			break
		}
	}
	c.measureArchive(began)
	return max(measured, 3*time.Since(began))
}

// measureGroups measures the groups of a stream, and reads its dead letters if there are new ones.
func (c *collector) measureGroups(s *stream, counts map[groupKey]counts, now time.Time) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*replyTimeout)
	defer cancel()
	lags, err := s.log.Admin().Lags(ctx)
	if err != nil {
		return err
	}
	allLetters := c.measureLetters(ctx, s)
	found := []group{}
	for _, lag := range lags {
		key := groupKey{s.name, lag.Group}
		own, local := counts[key]
		others, err := otherMembers(ctx, s.log.Group(lag.Group))
		if err != nil && !local {
			continue // the group has just gone
		}
		before, ago := c.before(key, now)
		g := groupOf(lag, own, local, others, before, ago)
		g.DeadExact = allLetters
		if letters := c.deadLetters(key); len(letters) > 0 {
			g.Dead, g.NewestLetter = len(letters), letters[0].ID
		}
		found = append(found, g)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.groups, s.grouped = found, now
	return nil
}

// measureLetters reads the dead letters if they may have changed, and reports whether all are known.
func (c *collector) measureLetters(ctx context.Context, s *stream) bool {
	info, err := s.log.Dead().Admin().Info(ctx)
	if err != nil {
		return false
	}
	c.mu.Lock()
	stale := s.viewers > 0 && len(s.letters) > 0 && !s.lettersStamp.Fresh() // an erasure need not change info
	c.mu.Unlock()
	if stale || s.deadInfo == nil || *s.deadInfo != info {
		stamp := s.copies.Stamp()
		letters, all, err := openLetters(ctx, s.log)
		if err != nil {
			return false
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		s.letters, s.allLetters, s.deadInfo = letters, all, &info
		s.lettersStamp = stamp.Arrived()
	}
	return s.allLetters
}

// deadLetters returns the dead letters of a group.
func (c *collector) deadLetters(k groupKey) (letters []runtime.DeadLetter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, l := range s.letters {
			if l.Group == k.group {
				letters = append(letters, l)
			}
		}
	}
	return letters
}

// before returns the last state of a group and how old it is.
func (c *collector) before(k groupKey, now time.Time) (group, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, g := range s.groups {
			if g.Name == k.group {
				return g, now.Sub(s.grouped)
			}
		}
	}
	return group{}, 0
}

// doubt says of each group that its lag is unknown: a figure that cannot be proved is
// never shown.
func (c *collector) doubt(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	why := "it could not be counted: " + err.Error()
	if c.server.Redis.Since != 0 {
		why = silentRedis
	}
	for _, s := range c.streams {
		s.doubt(why)
	}
}

// measureArchive asks the archive how far it reaches.
func (c *collector) measureArchive(now time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	for _, s := range c.open() {
		if !s.archived {
			continue
		}
		edge, err := s.log.Admin().Watermark(ctx)
		c.mu.Lock()
		c.server.Archive.note(err, now)
		if err == nil {
			s.edge = edge
		}
		c.mu.Unlock()
		if err != nil {
			break
		}
	}
}

// measureNodes asks each node of the archive for its state. It does so apart from measure,
// which waits for a leader, so that a page shows an election soon after it.
func (c *collector) measureNodes(time.Time) (rest time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	nodes := askNodes(ctx, c.opts)
	c.mu.Lock()
	before := c.leader
	for _, n := range nodes {
		if n.State == "leader" {
			c.leader = n.ID
		}
	}
	c.nodes = nodes
	elected := before != "" && c.leader != before
	leader := c.leader
	c.mu.Unlock()
	if elected {
		c.mark(Mark{Text: "election: " + leader + " leads"})
	}
	return measured
}
