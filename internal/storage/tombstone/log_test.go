package tombstone

import (
	"strconv"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func request(id string) evtlog.Record {
	return evtlog.Record{Fields: []evtlog.Field{evtlog.F(requestField, id)}}
}

// The vectors are those of docs/contributing/formats/tombstones.md.
func TestHashes(t *testing.T) {
	ada := (&Log{salt: "SALT"}).New("ada", evtid.Max)
	ada.AddCommand(request("r1"))
	if ada.keyHash != "XC1Lp-pe6QHdh-CmO7poHH" || ada.commands[0] != "WHD4SYIFsB5" {
		t.Error(ada.keyHash, ada.commands)
	}
}

func TestAKeyIsLockedUntilItsTombstoneIsSettled(t *testing.T) {
	ctx, store := t.Context(), archivetest.NewMemory()
	open := func() *Log {
		l, err := Open(ctx, store, "q/s")
		check(t, err)
		return l
	}
	find := func(key string, wantLocked bool) Tombstone {
		t.Helper()
		found, locked, err := open().Find(ctx, key)
		if err != nil || locked != wantLocked {
			t.Fatalf("%s: locked is %t, %v", key, locked, err)
		}
		return found
	}
	through, err := evtid.ParseEntry("1710000000000-1")
	check(t, err)
	l := open()
	check(t, l.Lock(ctx, []string{"ada", "bob"}, through))
	find("ada", true)
	find("eve", false)

	ada := l.New("ada", through)
	for i := range wordsPerRecord + 1 {
		ada.AddCommand(request(strconv.Itoa(i)))
	}
	check(t, l.Add(ctx, []Tombstone{ada}))
	find("bob", true) // its tombstone may still follow
	check(t, open().Unlock(ctx))
	find("bob", false)
	find("ada", true)

	check(t, open().Settle(ctx))
	ada = find("ada", false)
	if ada.Through != through || !ada.HasRequest("0") || !ada.HasRequest(strconv.Itoa(wordsPerRecord)) || ada.HasRequest("new") || ada.HasCause("0") {
		t.Errorf("the tombstone reaches %s, and has %d commands", ada.Through, len(ada.commands))
	}
}
