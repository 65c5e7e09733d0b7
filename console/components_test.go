package console

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestComponentsShowEntitiesAndDeadlines(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	type reminder struct{ At time.Time }
	reminders := evtlogtest.Entities(t, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/reminders"}), entity.Config[reminder, reminder]{
		Apply:      func(state *reminder, e reminder) { *state = e },
		Deadline:   func(state reminder) time.Time { return state.At },
		OnDeadline: func(reminder, time.Time) []reminder { return []reminder{{}} },
	})
	remind := func(reminder) ([]reminder, error) { return []reminder{{rt.Now().Add(time.Hour)}}, nil }
	if _, err := reminders.Do(t.Context(), "ada", remind); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)
	reply := httptest.NewRecorder()
	(&console{source: source{rt}}).serveComponents(reply, httptest.NewRequest("GET", "/components", nil))
	if !strings.Contains(reply.Body.String(), `"entities":{"active":1,"blocked":0,"deadlines":1,"overdue":0}`) {
		t.Errorf("the reply is %s", reply.Body)
	}
}
