package history

import (
	"cmp"
	"context"
	"math/rand/v2"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/objectstore"
)

// Ids cannot tell whose a segment is: two archives can have the same id, and one whose records have
// expired has passed through every older id. So each segment repeats its [archive.Floor.Owner].

// chooseOwner stores a random owner before the first upload. Another process may be faster, so it
// returns the error that makes withFloor read the floor again.
func (a *Archive) chooseOwner(ctx context.Context, stream evtlog.StreamName) error {
	a.chosen.Store(stream, true)
	return cmp.Or(a.Drop(ctx, stream, archive.Floor{Owner: rand.Uint64()}), objectstore.ErrChanged)
}

// checkOwner returns an error if another archive has written a segment.
func checkOwner(s opened, f archive.Floor) error {
	if s.Owner == f.Owner {
		return nil
	}
	next := "connect the right bucket, or choose another prefix; to replace that archive, restore into an empty one"
	if f.Owner == 0 {
		next = "choose another prefix; only if that archive is lost and this one replaces it, run evtlog restore"
	}
	return &foreignError{name: s.Name, next: next}
}

// foreignError names a segment of another archive, and the next step.
type foreignError struct{ name, next string }

func (e *foreignError) Error() string { return e.name + " is another archive's; " + e.next }

func (e *foreignError) Unwrap() error { return evtlog.ErrUnreachable }
