package explore

import "testing"

func TestReadBackward(t *testing.T) { holds(t, Backward(BackwardOrder{})) }

func TestWrongBackwardReads(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		order BackwardOrder
		why   string
	}{
		"archive read before the last page: trimmed in between":   {BackwardOrder{ArchiveFirst: true}, "missed"},
		"watermark read before the last page: trimmed in between": {BackwardOrder{PublishedFirst: true}, "missed"},
		"a node that has not reached the watermark":               {BackwardOrder{NoWait: true}, "missed"},
		"a short page taken for the end":                          {BackwardOrder{ShortEnds: true}, "missed"},
		"no published watermark taken for nothing archived":       {BackwardOrder{NoEpochCheck: true}, "missed"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { breaks(t, Backward(tt.order), tt.why) })
	}
}
