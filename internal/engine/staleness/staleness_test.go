package staleness

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAStampIsStaleAfterMaxAgeOrARemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := func(what string, s Stamp, fresh bool) {
			t.Helper()
			if s.Fresh() != fresh {
				t.Errorf("%s: fresh is %t", what, !fresh)
			}
		}
		var source Source
		stamp := source.Stamp()
		want("the zero value", Stamp{}, false)
		want("a new stamp", stamp, true)
		<-time.NewTimer(MaxAge).C // simulated
		want("an old stamp", stamp, false)
		want("a slow read", stamp.Arrived(), true)
		source.Invalidate()
		want("a read that began before a removal", stamp.Arrived(), false)
		want("a read after a removal", source.Stamp(), true)
	})
}
