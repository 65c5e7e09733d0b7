package timearg

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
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

		"2026-12-25 14:30":          "2026-12-25T14:30:00+01:00",
		"2026-12-25T14:30":          "2026-12-25T14:30:00+01:00",
		"2026-12-25 14:30Z":         "2026-12-25T14:30:00Z",
		"2026-12-25 14:30:05":       "2026-12-25T14:30:05+01:00",
		"2026-12-25 14:30:05.123":   "2026-12-25T14:30:05.123+01:00",
		"2026-12-25 14:30:05.123Z":  "2026-12-25T14:30:05.123Z",
		"2026-12-25 14:30:05-05:00": "2026-12-25T14:30:05-05:00",
		"9:15":                      "2026-12-17T09:15:00+01:00",
		"09:15:02.5":                "2026-12-17T09:15:02.5+01:00",
	} {
		if got, err := Parse(text, now); err != nil || got.Format(time.RFC3339Nano) != want {
			t.Errorf("%s: %s, %v; want %s", text, got.Format(time.RFC3339Nano), err, want)
		}
	}
	for _, text := range []string{"", "5", "-5m", "-1d", "tomorrow", "2026-13-01", "d", "25:00", "2026-12-25 14", "2026-12-25 14:30 CET"} {
		if got, err := Parse(text, now); err == nil {
			t.Errorf("%q was read as %s", text, got)
		}
	}
}

func TestPosition(t *testing.T) {
	now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	id, err := evtid.Make(now.UnixMilli(), 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]evtid.ID{
		"7d": before(now.AddDate(0, 0, -7)), "1 day 12h": before(now.Add(-36 * time.Hour)), "yesterday": before(now.Add(-36 * time.Hour)),
		"oldest": {}, "end": evtid.Max, id.String(): id, id.String() + " (" + now.Format(Layout) + ")": id,
		"12 min ago": before(now.Add(-12 * time.Minute)), "90s": before(now.Add(-90 * time.Second)),
		"5 minutes ago": before(now.Add(-5 * time.Minute)), "1 second ago": before(now.Add(-time.Second)),
		"2 hours ago": before(now.Add(-2 * time.Hour)), " 2026-05-01T11:00:00Z ": before(now.Add(-time.Hour)),
	} {
		if got, err := Position(text, now); err != nil || got != want {
			t.Errorf("%q is read as %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "soon", "d", "1 2h", "999999d", "1969-01-01", "-5m"} {
		if _, err := Position(text, now); err == nil {
			t.Errorf("%q is taken for a position", text)
		}
	}
}

func before(t time.Time) evtid.ID { id, _ := evtid.Before(t); return id }
