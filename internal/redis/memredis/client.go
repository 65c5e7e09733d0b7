package memredis

import (
	"bufio"
	"net"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

// client is one connection. The server's mutex covers the fields below out.
type client struct {
	server *Server
	id     int64
	conn   net.Conn
	out    *output

	name   string
	closed bool
	// queue has the commands that have arrived and not run. They wait while read is set.
	queue [][]string
	read  *blockedRead
	// transaction is set from MULTI to EXEC.
	transaction *transaction
	channels    []string
}

// readLoop runs the client's commands until the connection ends. It never waits for the client to
// take a reply, because a client may write a whole pipeline before it reads. It also reads while
// the client is blocked, so that a closed connection is given no entry.
func (c *client) readLoop() {
	commands := bufio.NewReaderSize(c, 16<<10)
	for {
		words, err := readCommand(commands)
		if err != nil || !c.submit(words) {
			break
		}
	}
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.disconnect()
}

// Read implements io.Reader. It flushes first, so the replies to a pipeline share a write.
func (c *client) Read(p []byte) (int, error) {
	c.out.flush()
	return c.conn.Read(p)
}

// submit runs a command, or queues it behind a blocked read. It reports whether the client is still connected.
func (c *client) submit(words []string) bool {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	defer c.disconnectAfterPanic()
	c.queue = append(c.queue, words)
	c.runQueue()
	return !c.closed
}

// runQueue runs the queued commands until one of them blocks.
func (c *client) runQueue() {
	for len(c.queue) > 0 && c.read == nil && !c.closed {
		words := c.queue[0]
		c.queue[0] = nil
		c.queue = c.queue[1:]
		c.server.db.advanceClock()
		reply := c.run(words)
		if read, ok := reply.(*blockedRead); ok {
			c.block(read)
		} else {
			c.out.add(reply)
		}
		c.server.serveBlocked()
	}
}

// disconnectAfterPanic keeps a bug in the stand-in from ending the user's program. The client gets
// no error reply, which would mean that nothing was written.
func (c *client) disconnectAfterPanic() {
	if cause := recover(); cause != nil {
		c.server.log.Error("the in-process Redis closed a connection after a panic; please report this", "panic", cause, "stack", string(debug.Stack()))
		c.disconnect()
	}
}

// disconnect closes the connection. Commands that have not run are dropped.
func (c *client) disconnect() {
	if c.closed {
		return
	}
	c.closed = true
	c.unblock()
	c.unsubscribe()
	delete(c.server.clients, c.id)
	close(c.out.closed)
	_ = c.conn.Close()
}

// writeLoop writes the replies until the connection ends.
func (c *client) writeLoop() {
	for {
		select {
		case <-c.out.closed:
			return
		case <-c.out.flushed:
		}
		replies := c.out.take()
		if replies == nil {
			continue
		}
		if _, err := c.conn.Write(*replies); err != nil {
			_ = c.conn.Close() // ends readLoop
			return
		}
		c.out.recycle(replies)
	}
}

// output has the replies that are not yet written.
type output struct {
	flushed, closed chan struct{}

	// spare has the empty buffers of all connections, as *[]byte. An idle connection keeps no buffer.
	spare *sync.Pool

	mu sync.Mutex
	// replies is nil if there are none.
	replies *[]byte
}

// maxSpareBuffer is the size up to which a buffer is reused.
const maxSpareBuffer = 256 << 10

func newOutput(spare *sync.Pool) *output {
	return &output{flushed: make(chan struct{}, 1), closed: make(chan struct{}), spare: spare}
}

func (o *output) add(reply any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.replies == nil {
		o.replies = o.emptyBuffer()
	}
	*o.replies = appendReply(*o.replies, reply)
}

func (o *output) emptyBuffer() *[]byte {
	buffer, _ := o.spare.Get().(*[]byte)
	if buffer == nil {
		return new([]byte)
	}
	return buffer
}

// recycle takes back a result of take that has been written.
func (o *output) recycle(buffer *[]byte) {
	if cap(*buffer) <= maxSpareBuffer {
		*buffer = (*buffer)[:0]
		o.spare.Put(buffer)
	}
}

func (o *output) size() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.replies == nil {
		return 0
	}
	return len(*o.replies)
}

// flush notifies writeLoop if there are replies.
func (o *output) flush() {
	if o.size() == 0 {
		return
	}
	select {
	case o.flushed <- struct{}{}:
	default:
	}
}

// take removes and returns the replies, or nil if there are none.
func (o *output) take() *[]byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	replies := o.replies
	o.replies = nil
	return replies
}

// blockedRead is the reply of a command that has to wait. In a script or a transaction it times out at once.
type blockedRead struct {
	// keys are the streams whose change can end the wait.
	keys []string
	// retry returns the reply, or nil to keep waiting.
	retry func() any
	// timeout is 0 for none. timedOut is the reply after it.
	timeout  time.Duration
	timedOut any
	timer    *time.Timer
}

// blockedReads has the blocked clients of each key, in the order of their arrival.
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
	c.out.add(read.timedOut)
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

// maxSubscriberBacklog is the number of unwritten bytes at which a subscriber is disconnected, as in
// Redis. So a slow subscriber neither holds up a publisher nor fills the memory.
const maxSubscriberBacklog = 32 << 20

// subscribe is SUBSCRIBE for one channel.
func subscribe(c *client, a *arguments) (any, error) {
	channel := a.word()
	if err := a.end(); err != nil {
		return nil, err
	}
	if !slices.Contains(c.channels, channel) {
		c.channels = append(c.channels, channel)
		c.server.subscribers[channel] = append(c.server.subscribers[channel], c)
	}
	return []any{"subscribe", channel, len(c.channels)}, nil
}

func (c *client) unsubscribe() {
	for _, channel := range c.channels {
		removeClient(c.server.subscribers, channel, c)
	}
	c.channels = nil
}

func publish(c *client, a *arguments) (any, error) {
	channel, payload := a.word(), a.word()
	if err := a.end(); err != nil {
		return nil, err
	}
	subscribers := slices.Clone(c.server.subscribers[channel])
	for _, subscriber := range subscribers {
		subscriber.out.add([]string{"message", channel, payload})
		subscriber.out.flush()
		if subscriber.out.size() > maxSubscriberBacklog {
			subscriber.disconnect()
		}
	}
	return len(subscribers), nil
}

func ping(c *client, a *arguments) (any, error) {
	message, hasMessage := "", a.more()
	if hasMessage {
		message = a.word()
	}
	switch {
	case len(c.channels) > 0:
		return []string{"pong", message}, a.end()
	case hasMessage:
		return message, a.end()
	}
	return status("PONG"), nil
}
