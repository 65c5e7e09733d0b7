package evtlogtest_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

// panicking is a testing.TB whose Fatal panics with its message.
type panicking struct{ testing.TB }

func (panicking) Fatal(args ...any) { panic(fmt.Sprint(args...)) }

func TestStartFailsInSimulatedTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			if message := fmt.Sprint(recover()); !strings.Contains(message, "outside synctest.Test") {
				t.Errorf("the test fails with %s", message)
			}
		}()
		evtlogtest.Start(panicking{t}, runtime.Config{})
	})
}

func TestDeliveryWorksInSimulatedTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		if a, b := evtlogtest.Delivery("q/s").ID, evtlogtest.Delivery("q/s").ID; a.IsZero() || a == b {
			t.Errorf("the ids are %q and %q", a, b)
		}
	})
}
