package recovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// progress describes a recovery across its attempts, so that it is reported once.
type progress struct {
	// began is zero unless a start has been reported without a result.
	began  time.Time
	undone int
}

// reportStart reports the start of a recovery. The first epoch of a new stream is not a recovery.
func (p *procedure) reportStart(found redislog.Phase) {
	if p.archived.isBlank() || !p.progress.began.IsZero() {
		return
	}
	p.progress.began = time.Now()
	p.cfg.Observer.Emit(notice.RecoveryStarted{Stream: p.stream, Reason: Reason(found)})
}

// Reason explains to an operator why a stream in the given phase needs recovery.
func Reason(found redislog.Phase) string {
	switch found {
	case redislog.Missing:
		return "Redis is new or has lost the stream"
	case redislog.Checking:
		return "Redis may have lost recent writes, for example in a restart or failover"
	default:
		return "Redis differs from the archive"
	}
}

func (p *procedure) reportResult() {
	if p.progress.began.IsZero() {
		return
	}
	p.cfg.Observer.Emit(notice.Recovered{
		Stream: p.stream, Diverged: p.state.Phase == redislog.Diverged, Watermark: p.archived.watermark,
		Undone: p.progress.undone, Took: time.Since(p.progress.began),
	})
	p.progress = progress{}
}

// reportUndone reports undone records as lost, except with Commit, where nobody has seen them.
func (p *procedure) reportUndone(undone redislog.Undone) {
	p.progress.undone += undone.Records
	if undone.Records == 0 || p.archived.Settings.Commit {
		return
	}
	p.cfg.Observer.Emit(notice.Lost{
		Stream: p.stream, After: undone.After, To: undone.To, Uncertain: true,
		Reason: fmt.Sprintf("the unarchived records of atomic appends in this range (%d in all) were rolled back, because their preconditions may have been checked against incomplete data; append them again, and use commit durability instead of batch to prevent this", undone.Records),
	})
}

func (p *procedure) reportSkipped(groups []string) {
	span := p.unpublished()
	for _, group := range groups {
		p.cfg.Observer.Emit(notice.Lost{
			Stream: p.stream, Group: group, After: span.After, To: span.To, Uncertain: true,
			Reason: "possibly lost in a Redis restart or failover before the group finished them (the archive contains them, but only other Redis clients use this group)",
		})
	}
}

// reportUnarchived reports the records of a span that are in Redis but not in the archive. The span
// ends at the archive's watermark, so these records can never be archived.
func (p *procedure) reportUnarchived(ctx context.Context, span redislog.Span) error {
	span.After = evtid.Later(span.After, p.archived.floor.Dropped) // older records may have expired or been erased
	for page, err := range p.redisPages(ctx, span) {
		if err != nil {
			return err
		}
		if p.archived.Settings.Commit { // evtlog's own writers have received an error instead
			page = slices.DeleteFunc(page, func(r evtlog.Record) bool { return !r.Unbranded })
		}
		if len(page) == 0 {
			continue
		}
		var archived []evtid.ID
		for r, err := range p.archivedRecords(ctx, redislog.Span{After: page[0].ID.Prev(), To: page[len(page)-1].ID}) {
			if err != nil {
				return err
			}
			archived = append(archived, r.ID)
		}
		for _, s := range unarchivedSpans(page, archived) {
			p.cfg.Observer.Emit(notice.Lost{
				Stream: p.stream, After: s.After, To: s.To,
				Reason: "appended below the archive's watermark after Redis lost archived records; save them with XRANGE before the next trim",
			})
		}
	}
	return nil
}

// Status tells an operator whether a stream is waiting for recovery.
type Status struct {
	// Reason says why the stream needs recovery. It is empty if the stream is not waiting.
	Reason string
	// Fault is the error that a recovery with this process's archive would return, or nil.
	Fault error
}

// Status examines the stream. It changes nothing, and does not wait for a recovery.
func (r *Recoverer) Status(ctx context.Context) (s Status, _ error) {
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return s, err
	}
	var archived archiveState
	if r.cfg.Archive != nil {
		archived, s.Fault = r.checkArchive(ctx, state, r.ownGoal(never))
	}
	isArchived := state.Phase != redislog.Missing || state.Settings.Archive != "" || !archived.isBlank()
	if isArchived && !state.Ready() {
		s.Reason = Reason(state.Phase)
	}
	return s, nil
}
