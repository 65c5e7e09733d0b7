package runtime_test

import (
	"reflect"
	"testing"

	"github.com/evtlog/evtlog/runtime"
)

// A program may give a Key to code that must not reach other keys or groups.
func TestKeyHasOnlyTheMethodsOfLog(t *testing.T) {
	t.Parallel()
	for method := range reflect.TypeFor[*runtime.Key]().Methods() {
		if _, ok := reflect.TypeFor[runtime.Log]().MethodByName(method.Name); !ok && method.Name != "Name" {
			t.Errorf("Key has the method %s, which Log lacks", method.Name)
		}
	}
}
