package lifecycle

import (
	"testing"
	"time"
)

func TestFinishedCutoffAdvancesDailyAndRespectsALongerSetting(t *testing.T) {
	const day = 24 * time.Hour
	midnight := time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)
	stored := StoredExpiry{KeepFinished: 90 * day}
	for _, c := range []struct{ configured, after, age time.Duration }{
		{90 * day, 0, 90 * day},
		{90 * day, 23 * time.Hour, 90 * day},
		{90 * day, day, 89 * day},
		{day, 0, 90 * day},
		{100 * day, 0, 100 * day},
	} {
		got := stored.finishedCutoff(c.configured, midnight.Add(c.after)).Through.Next().Time()
		if want := midnight.Add(-c.age); !got.Equal(want) {
			t.Errorf("%+v: keys from before %s are removed, want %s", c, got, want)
		}
	}
}
