// Package lag measures how far the consumer groups of a stream are behind.
//
// The lag that Redis reports omits trimmed records, which a group still receives from the archive. A [Meter]
// therefore counts the unread records itself, in all tiers, and adds the pending records and the retried dead
// letters. Each measurement counts a limited number of pages, and reuses the counts of the previous
// measurement. A large lag is thus a lower bound that grows with each measurement until it is exact.
package lag

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Lag describes how far a group is behind. runtime.Lag documents the fields.
type Lag struct {
	Group                 string
	Records               int64
	Oldest                evtlog.ID
	Behind                time.Duration
	Exact                 bool
	Why                   string
	Delay                 time.Duration
	NotDue                int64
	NotDueMore            bool
	NotDueWhy             string
	Pending               int64
	Holder                string
	Position              evtlog.ID
	Lagging, Paused       bool
	Unattended            bool
	MissedAfter, MissedTo evtlog.ID
}

// Recovery makes Redis agree with the archive. Package recovery implements it, and documents the methods.
type Recovery interface {
	AwaitReadable(context.Context) (redislog.State, error)
	Groups(context.Context) ([]redislog.GroupInfo, error)
}

// Meter measures the lags of one stream. Set the exported fields before the first use. It is safe for
// concurrent use.
type Meter struct {
	Redis    *redislog.Log
	Reader   *logreader.Reader
	Recovery Recovery
	// HasArchive is true if Reader can read trimmed records.
	HasArchive bool

	previous atomic.Pointer[backlog]
}

// Measure returns the lag of each group in Redis. An unavailable archive results in lower bounds
// rather than an error.
func (m *Meter) Measure(ctx context.Context) ([]Lag, error) {
	// The end of the log is read first, so that records that come and go meanwhile are not counted.
	b, err := m.newBacklog(ctx)
	if err != nil {
		return nil, err
	}
	lags, err := m.pendingLags(ctx, b.info.Last)
	if err != nil {
		return nil, err
	}
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	b.addUnread(ctx, lags)
	return lags, nil
}

// withHalfTheTime keeps an unresponsive archive from using up the time for the caller's other streams.
func withHalfTheTime(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(deadline)/2)
}

// pendingLags returns the lags without the unread records. last is a recent end of the live stream.
func (m *Meter) pendingLags(ctx context.Context, last evtid.ID) (lags []Lag, err error) {
	groups, err := m.Recovery.Groups(ctx)
	if err != nil {
		return nil, err
	}
	if len(groups) == 0 {
		return nil, nil
	}
	paused, err := m.Redis.Groups().Paused(ctx)
	if err == nil && slices.ContainsFunc(groups, func(g redislog.GroupInfo) bool { return last.Less(g.LastDelivered) }) {
		last, err = m.Redis.Last(ctx)
	}
	if err != nil {
		return nil, err
	}
	retried, err := m.Redis.Groups().RedriveCounts(ctx)
	if err != nil {
		return nil, err
	}
	delays, err := m.Redis.Groups().Delays(ctx)
	if err != nil {
		return nil, err
	}
	unattended, err := m.unattendedGroups(ctx, groups)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		missed, err := m.Redis.Group(g.Name).Missed(ctx)
		if err != nil {
			return nil, err
		}
		lag := Lag{
			Group: g.Name, Records: retried[g.Name], Position: g.LastDelivered, Lagging: g.Lagging, Paused: slices.Contains(paused, g.Name),
			Unattended: unattended[g.Name], MissedAfter: missed.After, MissedTo: missed.To, Delay: delays[g.Name],
		}
		if !last.IsZero() && last.Less(lag.Position) {
			lag.Why = "the group's position is beyond the newest record, so the group would miss new records until a running consumer corrects the position"
		}
		if err := m.addPending(ctx, &lag, g.Pending); err != nil {
			return nil, err
		}
		lags = append(lags, lag)
	}
	return lags, nil
}

// addPending sets Pending, Holder and Oldest for a group with n pending records.
func (m *Meter) addPending(ctx context.Context, lag *Lag, n int64) error {
	if n == 0 {
		return nil
	}
	oldest, err := m.Redis.Group(lag.Group).Pending(ctx, evtid.ID{}, 1, "", 0)
	if err != nil {
		return err
	}
	if len(oldest) == 0 { // the records were acknowledged in the meantime
		return nil
	}
	lag.Pending = n
	lag.Holder, lag.Oldest = oldest[0].Consumer, oldest[0].ID
	return nil
}

// unattendedGroups returns [Lag.Unattended] for the lagging groups, by name.
func (m *Meter) unattendedGroups(ctx context.Context, groups []redislog.GroupInfo) (map[string]bool, error) {
	unattended := map[string]bool{}
	if !slices.ContainsFunc(groups, func(g redislog.GroupInfo) bool { return g.Lagging }) {
		return unattended, nil
	}
	lagging, err := m.Redis.CatchUp().LaggingGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range lagging {
		unattended[g.Group], err = m.Redis.CatchUp().Unattended(ctx, g, redislog.UnattendedAfter)
		if err != nil {
			return nil, err
		}
	}
	return unattended, nil
}
