package entity

import (
	"fmt"

	"github.com/evtlog/evtlog"
)

// Erasing or removing a key deletes the records by which DoOnce and DoFor recognize a duplicate. The
// key's tombstone therefore keeps hashes of their request IDs and causes.

// markErased keeps calls that date from before an erasure from recreating the key. Call it after the
// duplicates in the key's present records have been marked.
func (h *history[S, E]) markErased(calls []*call[S, E]) {
	t := &h.tombstone
	if t.Through.IsZero() {
		return
	}
	for _, c := range calls {
		switch {
		case c.duplicate:
		case c.request != nil && t.HasRequest(c.request.id):
			c.draftErr = fmt.Errorf("%w after request %q had succeeded, so its events cannot be returned; do not send the request again", evtlog.ErrErased, c.request.id)
		case c.isEffect() && t.HasCause(c.cause.field().Value):
			c.duplicate = true
		case c.isEffect() && !c.cause.id.Time().After(t.At):
			// No retry can succeed, and a group with unlimited deliveries would otherwise retry forever.
			dead := evtlog.Dead(fmt.Sprintf("the older record %s never had its effect; compensate for the effect if necessary, and drop the dead letter", c.cause.id))
			c.draftErr = fmt.Errorf("%w at %s, and %w", evtlog.ErrErased, formatTime(t.At), dead)
		}
	}
}
