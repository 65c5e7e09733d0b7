package notice_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/evtlog/evtlog/notice"
)

func TestStateNames(t *testing.T) {
	got := fmt.Sprint(notice.Starting, notice.Ready, notice.Recovering, notice.Degraded, notice.Failed, notice.Stopped, notice.State(99))
	if want := "starting ready recovering degraded failed stopped state(99)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestStateIsANameInJSON(t *testing.T) {
	got, err := json.Marshal(notice.Degraded)
	if want := `"degraded"`; err != nil || string(got) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

func TestNilObserverIsNotCalled(*testing.T) { notice.Observer(nil).Emit(notice.Trimmed{}) }

// An Observer uses a type switch to select the notices that it needs. In an application, set it as
// runtime.Config.Observer.
func ExampleObserver() {
	var observer notice.Observer = func(n notice.Notice) {
		switch n := n.(type) {
		case notice.Lost:
			fmt.Println("records of", n.Stream, "are lost:", n.Reason)
		case notice.DeadLettered:
			fmt.Println("the group", n.Group, "gave up:", n.Reason)
		}
	}
	observer.Emit(notice.Trimmed{Stream: "shop/orders", Removed: 100})
	observer.Emit(notice.DeadLettered{Stream: "shop/orders", Group: "mail", Reason: "no such address"})
	// Output: the group mail gave up: no such address
}
