package supervise

import "sync/atomic"

// Notifier sends notifications to an actor, and coalesces them so that the mailbox contains at most
// one. It is safe for concurrent use.
type Notifier struct {
	// Component is nil before the actor's start.
	Component atomic.Pointer[Component]
	// Pending is true while a message is in the mailbox.
	Pending atomic.Bool
}

// Notify sends message, unless the actor has not started or the previous message is still pending.
func (n *Notifier) Notify(message any) {
	c := n.Component.Load()
	if c == nil {
		return
	}
	waiting := n.Pending.Swap(true)
	if !waiting {
		c.Send(message)
	}
}

// MarkReceived allows the next notification. The actor calls it when it handles the message.
func (n *Notifier) MarkReceived() { n.Pending.Store(false) }
