package staleness

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTokenIsStaleAfterMaxAgeOrInvalidation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := func(what string, s Token, fresh bool) {
			t.Helper()
			if s.Fresh() != fresh {
				t.Errorf("%s: fresh is %t", what, !fresh)
			}
		}
		var source Source
		token := source.Token()
		want("the zero value", Token{}, false)
		want("a new token", token, true)
		<-time.NewTimer(MaxAge).C // simulated
		want("an old token", token, false)
		want("a slow read", token.Renewed(), true)
		source.Invalidate()
		want("a read that began before a removal", token.Renewed(), false)
		want("a read after a removal", source.Token(), true)
	})
}
