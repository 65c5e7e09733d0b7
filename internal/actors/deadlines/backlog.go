package deadlines

import (
	"strings"

	"github.com/evtlog/evtlog"
)

// target identifies a key by one of its records. A checkpoint stores only the ID, because a key may be
// personal data. The key is then empty until the record has been read.
type target struct {
	id  evtlog.ID
	key string
}

// backlog is a queue of single keys whose deadlines must be evaluated. The zero value is empty.
type backlog struct {
	// targets includes the key that is being evaluated, so that a checkpoint contains that key too.
	targets []*target
	// waiting contains the targets with a known key whose evaluation has not begun.
	waiting map[string]*target
}

// add queues a target, unless its key is already waiting.
func (b *backlog) add(t target) {
	if queued := b.waiting[t.key]; queued != nil {
		queued.id = t.id // the earlier record may have been erased
		return
	}
	t.key = strings.Clone(t.key) // the original would keep its whole record in memory
	b.targets = append(b.targets, &t)
	if t.key == "" {
		return
	}
	if b.waiting == nil {
		b.waiting = map[string]*target{}
	}
	b.waiting[t.key] = &t
}

func (b *backlog) isEmpty() bool { return len(b.targets) == 0 }

// begin returns the oldest target. A further record of its key queues the key again, because the
// evaluation may miss that record.
func (b *backlog) begin() target {
	delete(b.waiting, b.targets[0].key)
	return *b.targets[0]
}

// end removes the target that begin has returned.
func (b *backlog) end() {
	b.targets = b.targets[1:]
	if b.isEmpty() {
		*b = backlog{} // frees the memory of a long queue
	}
}
