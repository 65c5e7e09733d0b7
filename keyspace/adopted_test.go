package keyspace

import (
	"reflect"
	"strings"
	"testing"
)

// sideKeys calls every method that builds a key other than the stream's own.
func sideKeys(s StreamName) (keys []string) {
	for m, method := range reflect.ValueOf(s).Methods() {
		if m.Type.Out(0) != reflect.TypeFor[string]() || strings.Contains(" Key Name Queue String ", " "+m.Name+" ") {
			continue
		}
		var args []reflect.Value
		for in := range method.Type().Ins() {
			args = append(args, reflect.Zero(in))
		}
		keys = append(keys, method.Call(args)[0].String())
	}
	return keys
}

func TestKeysOfAStreamShareItsSlotAndAreItsOwn(t *testing.T) {
	var names []StreamName
	for _, s := range []StreamName{"a", "a:archived", "{a}", "{a}:late", "x:{a}:é*", "a/a", "@/a"} {
		names = append(names, s, s.Dead())
		if (s.Key() == string(s)) != (s.Queue() == "") || Slot(s.Dead().Key()) != Slot(s.Key()) || !strings.HasPrefix(s.Dead().Key(), "emq:") {
			t.Errorf("%s has the keys %s and %s", s, s.Key(), s.Dead().Key())
		}
	}
	for _, s := range names {
		if back, ok := StreamOf(s.Key()); !ok || back != s {
			t.Errorf("StreamOf(%s) = %s, %t", s.Key(), back, ok)
		}
		for _, key := range sideKeys(s) {
			if _, isStream := StreamOf(key); isStream || Slot(key) != Slot(s.Key()) {
				t.Errorf("%s of %s is a stream, or in another slot", key, s)
			}
			for _, other := range names {
				if strings.HasPrefix(key, other.Prefix()) != (other == s) {
					t.Errorf("%s of %s, and the prefix of %s", key, s, other)
				}
			}
		}
	}
}

func TestKeysThatCannotBeAdopted(t *testing.T) {
	for _, key := range []string{"", "a b", "a}b", "{}a", "a/b", "a.dead", "emq:x", "\xff", strings.Repeat("a", 129)} {
		if name, ok := StreamOf(key); ok {
			t.Errorf("%q is taken for the stream %s", key, name)
		}
	}
}
