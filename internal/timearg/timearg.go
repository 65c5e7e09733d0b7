// Package timearg reads the times that people write in flags and in URLs.
package timearg

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Help explains the values that Window takes, for the help of flags.
const Help = "an id, 2026-01-02T15:04:05Z, a date, now, today, yesterday, or how long ago: 90s, 5m, 2h, 7d"

// Parse reads a point in time. Dates and days begin at midnight in now's time zone.
func Parse(s string, now time.Time) (time.Time, error) {
	midnight := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location())
	switch s {
	case "now":
		return now, nil
	case "today":
		return midnight, nil
	case "yesterday":
		return midnight.AddDate(0, 0, -1), nil
	}
	if days, err := strconv.Atoi(strings.TrimSuffix(s, "d")); err == nil && strings.HasSuffix(s, "d") && days >= 0 {
		return now.AddDate(0, 0, -days), nil
	}
	if ago, err := time.ParseDuration(s); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	if t, err := time.ParseInLocation(time.DateOnly, s, now.Location()); err == nil {
		return t, nil
	}
	if t, err := time.Parse(time.RFC3339Nano, s); err == nil {
		return t, nil
	}
	return time.Time{}, fmt.Errorf("%q is not a time: give %s", s, Help)
}

// Window reads both ends of a window, which are included. "" leaves an end open.
func Window(from, to string, now time.Time) (w evtlog.Window, err error) {
	if id, err := evtid.Parse(from); err == nil {
		w.After = id.Prev()
	} else if from != "" {
		t, err := Parse(from, now)
		if err != nil {
			return w, fmt.Errorf("from %w", err)
		}
		since, err := evtlog.Since(t)
		if err != nil {
			return w, fmt.Errorf("from: %w", err)
		}
		w.After = since.After
	}
	if id, err := evtid.Parse(to); err == nil {
		w.To = id
	} else if to != "" {
		t, err := Parse(to, now)
		if err != nil {
			return w, fmt.Errorf("to %w", err)
		}
		until, err := evtlog.Between(time.UnixMilli(0), t)
		if err != nil {
			return w, fmt.Errorf("to: %w", err)
		}
		if w.To = until.To; until.After == evtid.Max {
			w.After = evtid.Max // the window ends before the first possible id
		}
	}
	return w, w.Check()
}
