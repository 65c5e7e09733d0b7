// Package timearg parses the times, durations and stream positions that users enter in flags, URLs,
// configuration files and the console.
package timearg

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Help lists the formats that [Window] accepts, for use in help texts and errors.
const Help = "an ID, a date, a time (2026-01-02 15:04 or 2026-01-02T15:04:05Z), now, today, yesterday, or an age (90s, 5m, 2h, 7d)"

// Layout is the format of times in printed tables. [Parse] accepts it.
const Layout = "2006-01-02 15:04:05.000"

var (
	units = strings.NewReplacer("seconds", "s", "second", "s", "minutes", "m", "minute", "m", "min", "m", "hours", "h", "hour", "h", "days", "d", "day", "d")
	days  = regexp.MustCompile(`[\d.]+d`)
	unit  = regexp.MustCompile(` ?([a-z]+) ?`)

	dateAndClock = regexp.MustCompile(`^(\d{4}-\d\d-\d\d) `)
	clock        = regexp.MustCompile(`^\d\d?:\d\d`)
	// layouts are the accepted formats for absolute times. Package time also allows fractional
	// seconds in them.
	layouts = []string{time.DateOnly, "2006-01-02T15:04", "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", time.RFC3339}
	// idWithTime matches an ID followed by its time in parentheses, as copied from a printed table.
	idWithTime = regexp.MustCompile(`^(\w+) \(.*\)$`)
)

// ParseDuration is like [time.ParseDuration], but also accepts days of 24 hours and spelled-out
// units, as in "1d12h" and "12 min".
func ParseDuration(s string) (time.Duration, error) {
	text := days.ReplaceAllStringFunc(units.Replace(unit.ReplaceAllString(s, "$1")), func(n string) string {
		return strings.Repeat(strings.TrimSuffix(n, "d")+"h", 24) // time.ParseDuration sums the 24 terms
	})
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, fmt.Errorf("invalid duration %q; use a value such as 90s, 5m, 2h or 7d", s)
	}
	return d, nil
}

// Duration is a [time.Duration] that configuration files can specify in any format that
// [ParseDuration] accepts.
type Duration time.Duration

// UnmarshalText calls [ParseDuration].
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := ParseDuration(string(text))
	*d = Duration(parsed)
	return err
}

// String formats d like a [time.Duration].
func (d Duration) String() string { return time.Duration(d).String() }

// Position parses the target of a consumer group's seek, which is "oldest", "end", an ID or a time.
// It returns the ID after which the group resumes.
func Position(s string, now time.Time) (evtid.ID, error) {
	s = strings.TrimSpace(s)
	switch s {
	case "oldest":
		return evtid.ID{}, nil
	case "end":
		return evtid.Max, nil
	}
	if id, err := parseID(s); err == nil {
		return id, nil
	}
	t, err := Parse(s, now)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("invalid position %q; use oldest, end, %s", s, Help)
	}
	return evtid.Before(t)
}

// parseID parses an ID, ignoring a time in parentheses after it.
func parseID(s string) (evtid.ID, error) { return evtid.Parse(idWithTime.ReplaceAllString(s, "$1")) }

// Parse parses an absolute time, or a time relative to now such as "5m" or "yesterday". A date
// without a time means midnight, a time without a date means today, and the default time zone is
// that of now.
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
	if ago, err := ParseDuration(strings.TrimSuffix(s, " ago")); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	text := dateAndClock.ReplaceAllString(s, "${1}T")
	if clock.MatchString(s) {
		text = now.Format(time.DateOnly) + "T" + s
	}
	for _, layout := range layouts {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q; use %s", s, Help)
}

// Window parses the inclusive bounds of a window, each of which is an ID or a time. An empty string
// leaves that end unbounded.
func Window(from, to string, now time.Time) (w evtlog.Window, err error) {
	if id, err := parseID(from); err == nil {
		w.After = id.Prev()
	} else if from != "" {
		t, err := Parse(from, now)
		if err != nil {
			return w, fmt.Errorf("from: %w", err)
		}
		since, err := evtlog.Since(t)
		if err != nil {
			return w, fmt.Errorf("from: %w", err)
		}
		w.After = since.After
	}
	if id, err := parseID(to); err == nil {
		w.To = id
	} else if to != "" {
		t, err := Parse(to, now)
		if err != nil {
			return w, fmt.Errorf("to: %w", err)
		}
		until, err := evtlog.Between(time.UnixMilli(0), t)
		if err != nil {
			return w, fmt.Errorf("to: %w", err)
		}
		w.To = until.To
		if until.After == evtid.Max {
			w.After = evtid.Max // the window ends before the first possible ID
		}
	}
	return w, w.Check()
}
