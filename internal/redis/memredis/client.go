package memredis

import (
	"bufio"
	"net"
	"runtime/debug"
	"sync"
)

// client is the server's state for one connection. The fields after out are protected by Server.mu.
type client struct {
	server *Server
	id     int64
	conn   net.Conn
	out    *output

	name   string
	closed bool
	// queue contains the commands that have arrived but not run. They wait while a blocking read is
	// active.
	queue [][]string
	read  *blockedRead
	// transaction is set from MULTI to EXEC.
	transaction *transaction
	channels    []string
}

// readLoop runs the client's commands until the connection ends. It never waits for a reply to be
// written, because a client may send a whole pipeline before it reads. It keeps reading during a
// blocking command, so that it notices a disconnect and delivers no entry to a closed connection.
func (c *client) readLoop() {
	commands := bufio.NewReaderSize(c, 16<<10)
	for {
		words, err := readCommand(commands)
		if err != nil {
			break
		}
		connected := c.submit(words)
		if !connected {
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

// disconnectAfterPanic prevents a bug in this package from crashing the user's program. It closes
// the connection instead of sending an error reply, which would wrongly imply that nothing was
// written.
func (c *client) disconnectAfterPanic() {
	if cause := recover(); cause != nil {
		c.server.log.Error("in-process Redis panicked and closed a connection, please report this bug", "panic", cause, "stack", string(debug.Stack()))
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

// output buffers the replies that writeLoop has not written yet.
type output struct {
	flushed, closed chan struct{}

	// spare is a pool of *[]byte that all connections share, so that an idle connection holds no
	// buffer.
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

// recycle returns a written buffer to the pool.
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
