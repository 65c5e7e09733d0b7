package redislog

import (
	"strings"
	"testing"
	"time"
)

func TestNewSnapshotsDisplaceTheOldest(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	if err := l.Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	snapshots := &Snapshots{log: l, hashBytes: 2000} // two snapshots fill a hash
	for _, key := range "abcdeee" {
		if err := snapshots.Set(t.Context(), string(key), strings.Repeat("x", 1000), "", time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	stored := func() (keys string) {
		for _, key := range "abcde" {
			if data, _ := snapshots.Get(t.Context(), string(key)); data != nil {
				keys += string(key)
			}
		}
		return keys
	}
	if got := stored(); got != "cde" {
		t.Errorf("the keys %q have snapshots", got)
	}
	err := snapshots.Erase(t.Context(), []string{"c", "e"})
	if got := stored(); err != nil || got != "d" {
		t.Errorf("the erasure leaves %q, %v", got, err)
	}
}
