package runtime

import (
	"context"
	"fmt"
)

// inProcess reports whether the runtime uses the in-process Redis, whose data ends with the runtime.
func (rt *Runtime) inProcess() bool { return rt.host != nil && rt.host.Ephemeral() }

// acknowledgesFromMemory reports whether an acknowledged record can exist only in this process's memory.
func (s *Stream) acknowledgesFromMemory() bool {
	return s.rt.inProcess() && s.archives() && s.cfg.Durability != Commit
}

// archiveAfterStop archives the acknowledged records that a cancelled or late stop has left in the
// in-process Redis. It takes no context, because giving up would lose those records. The timeouts
// of the actors and of the archive limit how long it runs.
func (s *Stream) archiveAfterStop() error {
	if !s.acknowledgesFromMemory() {
		return nil
	}
	ctx := context.Background()
	_ = s.node.Stop(ctx) // waits for the publisher's last append; the caller's own stop reports the errors
	if err := s.archiver.Flush(ctx); err != nil {
		return fmt.Errorf("the newest acknowledged records of %s are not archived, and will be lost when the in-process Redis stops: %w", s.name, err)
	}
	return nil
}
