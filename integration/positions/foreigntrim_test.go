package positions_test

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The group reads past the trim, and Redis is lost before an archiver has noticed the trim.
func TestAStoredPositionDoesNotPassATrimByAnotherProgram(t *testing.T) {
	w := newWorld(t)
	writer, _ := finished(w, 5)
	writer.stop()
	writer = w.start()
	unread := writer.add(15)
	writer.sweep()
	writer.stop()
	w.redis.Do("XTRIM", name.Key(), "MAXLEN", "10")

	reader, h := w.startWith(&faultyArchive{Archive: w.store}, true), &handler{}
	reader.consume(h, plain)
	wait.For(t, "the records after the trim", func() bool { return slices.Contains(h.got(), unread[14]) })
	reader.stop()
	w.wipe()
	w.start().expect(plain, unread...)
}
