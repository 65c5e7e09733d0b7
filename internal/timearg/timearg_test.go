package timearg

import (
	"testing"
	"time"
)

func TestParseTime(t *testing.T) {
	berlin := time.FixedZone("CET", 3600)
	now := time.Date(2026, 12, 17, 14, 30, 0, 0, berlin)
	for text, want := range map[string]string{
		"now":                  "2026-12-17T14:30:00+01:00",
		"today":                "2026-12-17T00:00:00+01:00",
		"yesterday":            "2026-12-16T00:00:00+01:00",
		"5m":                   "2026-12-17T14:25:00+01:00",
		"1h30m":                "2026-12-17T13:00:00+01:00",
		"7d":                   "2026-12-10T14:30:00+01:00",
		"2026-01-02":           "2026-01-02T00:00:00+01:00",
		"2026-01-02T15:04:05Z": "2026-01-02T15:04:05Z",
	} {
		if got, err := Parse(text, now); err != nil || got.Format(time.RFC3339) != want {
			t.Errorf("%s: %s, %v; want %s", text, got.Format(time.RFC3339), err, want)
		}
	}
	for _, text := range []string{"", "5", "-5m", "-1d", "tomorrow", "2026-13-01", "d"} {
		if got, err := Parse(text, now); err == nil {
			t.Errorf("%q was read as %s", text, got)
		}
	}
}
