package history

import (
	"cmp"
	"context"
	"fmt"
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
	return cmp.Or(a.Drop(ctx, stream, archive.Floor{Owner: rand.Uint64()}), objectstore.ErrChanged)
}

// checkOwner returns an error if a segment exists, and another archive has written it.
func checkOwner(s opened, f archive.Floor) error {
	switch {
	case s.ETag == "" || s.Owner == f.Owner:
		return nil
	case f.Owner == 0:
		return fmt.Errorf("%s is another archive's; choose another prefix; only if that archive is lost and this one replaces it, run evtlog archive restore", s.Name)
	}
	return fmt.Errorf("%s is another archive's; connect the right bucket, or choose another prefix; to replace that archive, restore into an empty one", s.Name)
}
