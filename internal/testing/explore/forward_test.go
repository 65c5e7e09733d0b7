package explore

import (
	"testing"

	"github.com/evtlog/evtlog/internal/engine/logreader"
)

func TestReadForward(t *testing.T) { holds(t, Forward(ForwardOrder{})) }

func TestWrongForwardReads(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		order ForwardOrder
		why   string
	}{
		"published watermark read before the page: trimmed in between":    {ForwardOrder{PublishedFirst: true}, "missed"},
		"records that a node does not have yet are skipped":               {ForwardOrder{JumpAhead: true}, "missed"},
		"a page is read again after a node that is behind":                {ForwardOrder{ReadAgain: true}, "spinning"},
		"a published watermark that goes back (plain SET, executed late)": {ForwardOrder{PublishedGoesBack: true}, "missed"},
		"an open end that is not pinned":                                  {ForwardOrder{NoPin: true}, "endless"},
		"every page taken to be complete":                                 {ForwardOrder{Decide: trusting}, "missed"},
		"an empty page taken for the end":                                 {ForwardOrder{Decide: emptyEnds}, "missed"},
		"no published watermark taken for nothing archived":               {ForwardOrder{NoEpochCheck: true}, "missed"},
		"a page above the published watermark taken to be complete":       {ForwardOrder{Decide: abovePublished}, "missed"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { breaks(t, Forward(tt.order), tt.why) })
	}
}

// trusting yields every page.
func trusting(f logreader.PageFacts) logreader.Step {
	f.Published = ids[0]
	return logreader.DecidePage(f)
}

func emptyEnds(f logreader.PageFacts) logreader.Step {
	if f.Last.IsZero() {
		return logreader.YieldLast
	}
	return logreader.DecidePage(f)
}

// abovePublished compares the published watermark with the page instead of the cursor.
func abovePublished(f logreader.PageFacts) logreader.Step {
	if f.Published.Less(f.Last) {
		f.Published = ids[0]
	}
	return logreader.DecidePage(f)
}
