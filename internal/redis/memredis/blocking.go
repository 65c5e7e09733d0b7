package memredis

import (
	"slices"
	"time"
)

// blockedRead is what a handler returns when its command must wait. Inside a script or transaction,
// such a command times out immediately, as in Redis.
type blockedRead struct {
	// keys are the streams whose change can end the wait.
	keys []string
	// retry returns the reply, or nil to keep waiting.
	retry func() any
	// timeout limits the wait, and zero means no limit.
	timeout time.Duration
	timer   *time.Timer
}

// blockedReads lists the clients that are waiting for each key, in order of arrival.
type blockedReads map[string][]*client

// block makes the client wait for a read.
func (c *client) block(read *blockedRead) {
	c.read = read
	for _, key := range read.keys {
		c.server.blocked[key] = append(c.server.blocked[key], c)
	}
	if read.timeout > 0 {
		read.timer = time.AfterFunc(read.timeout, func() { c.timeOut(read) })
	}
}

func (c *client) timeOut(read *blockedRead) {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	defer c.disconnectAfterPanic()
	if c.read != read {
		return
	}
	c.unblock()
	c.out.add(nullList{})
	c.resume()
}

// unblock ends the client's wait, if it has one.
func (c *client) unblock() {
	if c.read == nil {
		return
	}
	if c.read.timer != nil {
		c.read.timer.Stop()
	}
	for _, key := range c.read.keys {
		removeClient(c.server.blocked, key, c)
	}
	c.read = nil
}

// resume runs the commands that have arrived during a wait, and sends the replies.
func (c *client) resume() {
	defer c.disconnectAfterPanic()
	c.runQueue()
	c.out.flush()
}

// serveBlocked retries the reads that wait for a stream which the last command has changed.
func (s *Server) serveBlocked() {
	var served []*client
	for _, key := range s.db.takeChanged() {
		for _, c := range slices.Clone(s.blocked[key]) {
			if c.read == nil { // its read names the key twice
				continue
			}
			if reply := c.read.retry(); reply != nil {
				c.unblock()
				c.out.add(reply)
				served = append(served, c)
			}
		}
	}
	for _, c := range served {
		c.resume()
	}
}

// removeClient takes a client off the list of a key or channel.
func removeClient(lists map[string][]*client, name string, c *client) {
	lists[name] = slices.DeleteFunc(lists[name], func(other *client) bool { return other == c })
	if len(lists[name]) == 0 {
		delete(lists, name)
	}
}
