package httplog

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func TestNextCursor(t *testing.T) {
	now := cursorEpoch.Add(1000*cursorInterval + time.Second)
	for sent, want := range map[string]int64{"": 1000, "x": 1000, "999": 1000, "1000": 1001, "5000": 5001, "99999999999999999": 1000} {
		got, err := strconv.ParseInt(nextCursor(now, sent), 10, 64)
		if err != nil || got < want || want == 1000 && got != want {
			t.Errorf("sent %q: %d, %v; want %d or more", sent, got, err, want)
		}
	}
}

func TestClientLearnsOfAFullDiskButNotItsPath(t *testing.T) {
	t.Parallel()
	full := fmt.Errorf("%w in /secret", evtlog.ErrNoSpace)
	for _, err := range []error{full, &evtlog.UncertainError{Err: full}} {
		if text := publicText(err); !strings.Contains(text, "no space left") || strings.Contains(text, "secret") {
			t.Error(text)
		}
	}
}
