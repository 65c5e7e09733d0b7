package httplog

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestAnOvertakenAppendDoesNotRevealTheNewestID(t *testing.T) {
	t.Parallel()
	records := archivetest.Records(1, 2)
	own, other := records[0].ID, records[1].ID
	text := publicText(&evtlog.NonMonotonicError{Stream: "cm/feed", ID: own, Top: other})
	if !strings.Contains(text, own.String()) || strings.Contains(text, other.String()) {
		t.Errorf("the client is told: %s", text)
	}
}
