package positions_test

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The group reads past the trim, and Redis is lost before an archiver has noticed the trim.
func TestStoredPositionDoesNotPassATrimByAnotherProgram(t *testing.T) {
	w := newTestEnv(t)
	writer, _ := startCaughtUp(w, 5)
	writer.stop()
	writer = w.start()
	unread := writer.add(15)
	writer.archiveAndTrim()
	writer.stop()
	passTrimAndWipe(w, unread)
}

// This test simulates an archiver that was killed after a wipe, between its first batch and its
// first checkpoint.
func TestStoredPositionDoesNotPassATrimBeforeTheFirstCheckpoint(t *testing.T) {
	w := newTestEnv(t)
	writer, _ := startCaughtUp(w, 5)
	writer.stop()
	w.wipe()
	writer = w.start()
	unread := writer.add(15)
	writer.archiveAndTrim()
	writer.stop()
	w.redis.Do("DEL", redislog.CheckpointKey(name))
	passTrimAndWipe(w, unread)
}

// passTrimAndWipe trims the first 5 of 15 unread records, and lets the group skip them while no
// archiver runs. After a wipe, the group must receive all 15 records.
func passTrimAndWipe(w *testEnv, unread []evtlog.ID) {
	w.redis.Do("XTRIM", name.Key(), "MAXLEN", "10")
	reader, h := w.startWith(&faultyArchive{Archive: w.store}, true), &handler{}
	reader.consume(h, plain)
	wait.For(w.t, "the records after the trim", func() bool { return slices.Contains(h.got(), unread[14]) })
	reader.stop()
	w.wipe()
	w.start().expect(plain, unread...)
}
