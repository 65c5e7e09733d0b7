package memory

import (
	"fmt"
	"testing"

	"github.com/evtlog/evtlog"
)

// fillKeyShare adds idempotency keys to a stream until its share is full, and returns their size.
func fillKeyShare(b *Budget, stream evtlog.StreamName) (bytes int) {
	for ; b.CheckKeyShare(stream) == nil; bytes += bytesPerKey {
		b.CountKey(stream)
	}
	return bytes
}

func TestManyStreamsExhaustOnlyTheKeyShareOfTheirQueue(t *testing.T) {
	b := New(32 * mib)
	for n := range 1000 {
		fillKeyShare(b, evtlog.StreamName(fmt.Sprint("tenant/s", n)))
	}
	if got := fillKeyShare(b, "shop/orders"); got < mib {
		t.Errorf("a stream of another queue has room for only %d bytes", got)
	}
}

func TestIdempotencyKeysOfManyQueuesLeaveRoomForRecords(t *testing.T) {
	b, total := New(32*mib), 0
	for n := range 1000 {
		total += fillKeyShare(b, evtlog.StreamName(fmt.Sprint("q", n, "/s")))
	}
	if total > 16*mib+bytesPerKey {
		t.Errorf("idempotency keys use %d bytes, want at most half of the limit", total)
	}
}
