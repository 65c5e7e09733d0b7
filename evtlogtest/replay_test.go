package evtlogtest_test

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// failures is a testing.TB that records the messages of Errorf.
type failures struct {
	testing.TB
	text string
}

func (f *failures) Errorf(format string, args ...any) { f.text += fmt.Sprintf(format, args...) }

func TestStateThatDiffersFromItsReplayFailsTheTest(t *testing.T) {
	t.Parallel()
	type level struct{ next *level }
	type member struct {
		level  *level
		points int
		other  []any
	}
	gold, calls := &level{}, 0
	for name, c := range map[string]struct {
		apply   func(*member, int)
		differs bool
	}{
		"a pointer to a global": {func(m *member, n int) {
			if m.level == gold {
				m.points += n
			}
			m.level = gold
		}, true},
		"an input besides the event": {func(m *member, _ int) {
			calls++
			m.points = calls
		}, true},
		"values that == cannot compare": {func(m *member, _ int) {
			m.level = &level{}
			m.level.next = m.level
			m.other = append(m.other, math.NaN(), func() {}, map[*level]int{m.level: 1})
		}, false},
	} {
		test := &failures{}
		t.Run(name, func(t *testing.T) {
			test.TB = t
			stream := evtlogtest.Open(t, evtlogtest.Start(test, runtime.Config{}), runtime.StreamConfig{Name: "q/s"})
			members := evtlogtest.Entities(t, stream, entity.Config[member, int]{Apply: c.apply})
			for range 3 {
				if _, err := members.Do(t.Context(), "ada", func(member) ([]int, error) { return []int{1}, nil }); err != nil {
					t.Fatal(err)
				}
			}
		})
		if c.differs && !strings.Contains(test.text, "member.points") || !c.differs && test.text != "" {
			t.Errorf("%s: the test reports %q", name, test.text)
		}
	}
}
