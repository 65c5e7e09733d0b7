package redisconn

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
)

// Conn is a [redis.Conn] with deadlines and typed errors. After a [*ServerError], the following
// replies can still be read. After a [*ConnError], the connection is closed. Only [Conn.Close] is
// safe for concurrent use.
type Conn struct {
	// Op names the current operation in errors. Addr is the server's address.
	Op, Addr string
	// Block is how long the server may block before it replies, on top of CommandTimeout.
	Block time.Duration

	client *Client
	redigo redis.Conn
	socket socket
	// pending counts the commands whose replies have not been read, and replyDeadline applies to
	// those replies.
	pending       int
	replyDeadline time.Time
	// fatalReply is an error reply, such as READONLY, after which no further command may be sent.
	// The connection closes once the outstanding replies have been read.
	fatalReply *ServerError
	err        error
	closed     atomic.Bool
	// tracked is true if the client is notified of the loss of the connection.
	tracked bool
	// generation is that of the pool when it dialled the connection.
	generation int64
}

// Send buffers a command. The caller may ignore the error, because [Conn.Flush] returns it too.
func (c *Conn) Send(command string, args ...any) error {
	c.beginCommand()
	if err := c.redigo.Send(command, args...); err != nil {
		return c.Fail(err)
	}
	if err := c.redigo.Flush(); err != nil { // only copies into socket.out
		return c.Fail(err)
	}
	return nil
}

// SendEncoded buffers the one command that encode appends to its argument.
func (c *Conn) SendEncoded(encode func([]byte) []byte) {
	c.beginCommand()
	c.socket.out = encode(c.socket.out)
}

func (c *Conn) beginCommand() {
	c.pending++
	if c.socket.out == nil {
		c.socket.out = c.client.spares.take(0)
	}
}

// Flush writes the buffered commands and calls [Conn.ResetDeadline].
func (c *Conn) Flush() error {
	if c.fatalReply != nil {
		return c.Fail(c.fatalReply)
	}
	s := &c.socket
	if c.err != nil {
		return c.err
	}
	if len(s.out) == 0 {
		return nil
	}
	_ = s.SetWriteDeadline(time.Now().Add(c.client.cfg.CommandTimeout)) // fails only if Write does
	c.ResetDeadline()
	if _, err := s.Conn.Write(s.out); err != nil {
		return c.Fail(err)
	}
	s.out = s.out[:0]
	if cap(s.out) > maxKeptWriteBuffer {
		c.client.spares.release(s.out)
		s.out = nil
	}
	return nil
}

// ResetDeadline sets the deadline of all outstanding replies to CommandTimeout plus Block from now.
func (c *Conn) ResetDeadline() {
	c.replyDeadline = time.Now().Add(c.client.cfg.CommandTimeout + c.Block)
	_ = c.socket.Conn.SetReadDeadline(c.replyDeadline) // fails only if Read does
}

// Peek waits at most d for an outstanding reply to begin, and returns the bytes that have arrived.
// Its timeout does not close the connection.
func (c *Conn) Peek(d time.Duration) []byte {
	in := &c.socket.in
	if c.err != nil {
		return nil
	}
	if c.pending == 0 {
		return nil
	}
	if len(in.buf) == 0 {
		_ = c.socket.Conn.SetReadDeadline(time.Now().Add(d))
		if !in.fill(1) && !errors.Is(in.err, os.ErrDeadlineExceeded) {
			_ = c.Fail(in.err)
		}
		in.err = nil
		_ = c.socket.Conn.SetReadDeadline(c.replyDeadline)
	}
	return in.buf
}

// Receive returns the next reply.
func (c *Conn) Receive() (any, error) {
	if c.err != nil {
		return nil, c.err
	}
	if c.pending == 0 {
		return nil, c.Fail(ProtocolError("a reply was read without a command"))
	}
	c.pending--
	reply, err := c.redigo.Receive()
	if message, ok := errors.AsType[redis.Error](err); ok {
		return nil, c.Rejected(message)
	}
	if err != nil {
		return nil, c.Fail(err)
	}
	return reply, nil
}

// Scan is like [Conn.Receive], but avoids allocations by letting decode parse the reply in the read
// buffer. decode must consume the whole reply, and is not called for an error reply.
func (c *Conn) Scan(decode func(*Scanner)) error {
	in := &c.socket.in
	hasValue := c.err == nil && c.pending != 0 && in.fill(1) && in.buf[0] != '-'
	if !hasValue {
		_, err := c.Receive() // classifies the failure
		return err
	}
	c.pending--
	decode(in)
	if in.err != nil {
		return c.Fail(in.err)
	}
	in.Take()
	return nil
}

// Do sends one command and returns its reply. No other reply may be outstanding. The empty command
// returns c itself, which is the only way to unwrap a connection from a [redis.Pool].
func (c *Conn) Do(command string, args ...any) (any, error) {
	if command == "" {
		return c, nil
	}
	if err := c.Send(command, args...); err != nil {
		return nil, err
	}
	if err := c.Flush(); err != nil {
		return nil, err
	}
	return c.Receive()
}

// DoWithin is [Conn.Do] inside [Conn.Within].
func (c *Conn) DoWithin(ctx context.Context, command string, args ...any) (reply any, err error) {
	err = c.Within(ctx, func() (err error) {
		reply, err = c.Do(command, args...)
		return err
	})
	return reply, err
}

// doOptional runs a command that a hosted server may have disabled. It returns a nil reply for an
// error reply, and an error only if the connection was closed.
func (c *Conn) doOptional(ctx context.Context, command string, args ...any) (any, error) {
	reply, err := c.DoWithin(ctx, command, args...)
	switch {
	case c.err == nil:
		return reply, nil
	case err != nil:
		return nil, err
	case ctx.Err() != nil: // ctx closed the connection just after the reply
		return nil, &ConnError{Op: c.Op, Addr: c.Addr, Err: context.Cause(ctx)}
	}
	return nil, c.err
}

// Within runs f, and interrupts it by closing the connection if ctx ends first. The resulting
// [*ConnError] wraps the cause of ctx.
func (c *Conn) Within(ctx context.Context, f func() error) error {
	interrupt := func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			_ = c.Close() // marks the close as deliberate, so that the server is not suspected
		}
		_ = c.socket.Close()
	}
	detach := context.AfterFunc(ctx, interrupt)
	err := f()
	if detach() {
		return err
	}
	interrupt()
	_ = c.Fail(context.Cause(ctx))
	if errors.As(err, new(*ConnError)) {
		return &ConnError{Op: c.Op, Addr: c.Addr, Err: context.Cause(ctx)}
	}
	return err
}

// Rejected converts an error reply into a [*ServerError], and marks the connection for closing if
// the reply requires a reconnect.
func (c *Conn) Rejected(message redis.Error) error {
	if strings.HasPrefix(string(message), "NOSCRIPT ") {
		return message // redis.Script recognises it by this text, and sends the source
	}
	err := Rejection(c.Op, c.Addr, string(message))
	if ruleFor(err.Message).closes {
		c.fatalReply = err
		err.redirected = c.tracked && c.client.connectionLost(c.Addr, err.Message)
	}
	if c.fatalReply != nil && c.pending == 0 {
		_ = c.Fail(c.fatalReply)
	}
	return err
}

// Fail closes the connection because of cause, and returns [Conn.Err].
func (c *Conn) Fail(cause error) error {
	if c.err != nil {
		return c.err
	}
	if c.closed.Load() {
		cause = net.ErrClosed
	} else if c.tracked && c.fatalReply == nil {
		c.client.connectionLost(c.Addr, "")
	}
	c.err = &ConnError{Op: c.Op, Addr: c.Addr, Err: cause}
	_ = c.Close()
	return c.err
}

// Losses returns a number that increases whenever the client loses a connection to c's server.
func (c *Conn) Losses() int64 { return c.client.pool(c.Addr).generation.Load() }

// Err returns the first failure of the connection, a [*ConnError], or nil.
func (c *Conn) Err() error { return c.err }

// Close closes the connection and unblocks a call that waits on it. It may be called twice.
func (c *Conn) Close() error {
	c.closed.Store(true)
	c.client.conns.Delete(c)
	shutDown(c.socket.Conn)
	_ = c.socket.Close()
	return nil
}

// shutDown tells the server that a connection has ended. Closing it does not, while a child process that is just
// starting shares the descriptor. Redis would then still deliver records to a blocked read. TLS has its own message.
func shutDown(conn net.Conn) {
	switch conn := conn.(type) {
	case *net.TCPConn:
		_ = conn.CloseWrite()
	case *net.UnixConn:
		_ = conn.CloseWrite()
	}
}

const (
	// The limits of a reply: the length of a string or an array, of a line, and the nesting.
	maxLength, maxLine, maxDepth = 512 << 20, 64 << 10, 32
	// readBuffer is the size of a connection's own read buffer, and maxKeptWriteBuffer is the largest write buffer
	// that a connection keeps. Larger buffers are released once they are empty.
	readBuffer, maxKeptWriteBuffer = 64 << 10, 64 << 10
)

// socket is the network connection as redigo sees it.
type socket struct {
	net.Conn
	in Scanner
	// reply is the rest of the reply that redigo is reading, out the commands since the last flush.
	reply, out []byte
}

// Write collects commands, so that a flush takes one system call and one deadline.
func (s *socket) Write(p []byte) (int, error) {
	s.out = append(s.out, p...)
	return len(p), nil
}

// Read gives redigo one reply at a time, and only after the whole reply has arrived. Otherwise
// redigo would allocate whatever length the peer announces, and could hide an unexpected reply in
// its own buffer.
func (s *socket) Read(p []byte) (int, error) {
	if len(s.reply) == 0 {
		s.in.skip(0)
		if s.in.err != nil {
			return 0, s.in.err
		}
		s.reply = s.in.Take()
	}
	n := copy(p, s.reply)
	s.reply = s.reply[n:]
	return n, nil
}

// SetReadDeadline keeps redigo from clearing the deadline that [Conn.Flush] has set.
func (*socket) SetReadDeadline(time.Time) error { return nil }

// Scanner parses RESP replies in place. Its buffer grows only as bytes arrive, not with the lengths
// that they announce. After the first error, all results are meaningless, so check [Scanner.Err] at
// the end.
type Scanner struct {
	// Source supplies the bytes.
	Source io.Reader
	// memory is the whole read buffer, and buf is the part that has been received but not yet
	// taken. buf[:pos] has been scanned.
	memory, buf []byte
	pos         int
	err         error
	// own is the buffer in which each reply begins. For a large reply, memory is borrowed from spares.
	own    []byte
	spares spareBuffers
}

// Err returns the first error.
func (s *Scanner) Err() error { return s.err }

// Fail records a [ProtocolError].
func (s *Scanner) Fail(reason string) {
	if s.err == nil {
		s.err = ProtocolError(reason)
	}
}

// Length scans the first line of a string ('$') or an array ('*'). It returns -1 for a nil of
// either kind, and if it fails.
func (s *Scanner) Length(kind byte) int {
	for s.err == nil {
		b, n, i := s.buf[s.pos:], 0, 1
		for ; i < len(b) && i < 10 && b[i]-'0' <= 9; i++ {
			n = 10*n + int(b[i]-'0')
		}
		if i > 1 && i+1 < len(b) && b[0] == kind && b[i] == '\r' && b[i+1] == '\n' && n <= maxLength {
			s.pos += i + 2
			return n
		}
		switch line := s.peekLine(); {
		case string(line) == "$-1\r\n" || string(line) == "*-1\r\n":
			s.pos += len(line)
			return -1
		case len(line) <= len(b): // otherwise the line has only just arrived
			s.Fail("a reply has an unexpected type or length")
		}
	}
	return -1
}

// Text scans the n bytes of a string, and returns their offsets in the result of [Scanner.Take].
func (s *Scanner) Text(n int) (start, end int) {
	start, end = s.pos, s.pos+n
	if n < 0 || len(s.buf) < end+2 && !s.fill(end+2) || s.buf[end] != '\r' || s.buf[end+1] != '\n' {
		s.Fail("a string is nil or longer than its declared length")
		return 0, 0
	}
	s.pos = end + 2
	return start, end
}

// Bytes scans a string that is not nil. The result is valid until the next call of a method.
func (s *Scanner) Bytes() []byte {
	start, end := s.Text(s.Length('$'))
	return s.buf[start:end]
}

// Raw scans a reply of any type, and returns it as it was sent. The result is valid like that of Bytes.
func (s *Scanner) Raw() []byte {
	start := s.pos
	s.skip(0)
	return s.buf[start:s.pos]
}

// Take removes the scanned bytes from the buffer. They are valid until the next call of a method.
func (s *Scanner) Take() (scanned []byte) {
	scanned, s.buf = s.buf[:s.pos], s.buf[s.pos:]
	s.pos = 0
	return scanned
}

// skip scans a reply of any type.
func (s *Scanner) skip(depth int) {
	switch {
	case !s.fill(s.pos + 1):
	case depth > maxDepth:
		s.Fail("a reply is nested too deeply")
	case s.buf[s.pos] == '*':
		for n := s.Length('*'); n > 0 && s.err == nil; n-- {
			s.skip(depth + 1)
		}
	case s.buf[s.pos] == '$':
		if n := s.Length('$'); n >= 0 {
			s.Text(n)
		}
	default:
		s.pos += len(s.peekLine())
	}
}

func (s *Scanner) peekLine() []byte {
	for n := s.pos; s.fill(n + 1); {
		if i := bytes.IndexByte(s.buf[n:], '\n'); i >= 0 {
			return s.buf[s.pos : n+i+1]
		}
		n = len(s.buf)
		if n-s.pos > maxLine {
			s.Fail("a line is longer than 64 KiB")
		}
	}
	return nil
}

// makeRoom moves the unread bytes to the start of a buffer that has room for as many again.
func (s *Scanner) makeRoom() {
	if s.own == nil {
		s.own = make([]byte, readBuffer)
	}
	switch unread := len(s.buf); {
	case unread == 0:
		if len(s.memory) > len(s.own) {
			s.spares.release(s.memory)
		}
		s.memory = s.own
	case 2*unread > len(s.memory):
		larger := s.spares.take(2 * unread)
		s.memory = larger[:cap(larger)]
	}
	n := copy(s.memory, s.buf)
	s.buf = s.memory[:n]
}

// fill reads until buf contains at least n bytes, and reports whether it succeeded.
func (s *Scanner) fill(n int) bool {
	for s.err == nil && len(s.buf) < n {
		have := len(s.buf)
		if have == 0 || have == cap(s.buf) {
			s.makeRoom()
		}
		read, err := io.ReadAtLeast(s.Source, s.buf[have:cap(s.buf)], 1)
		s.buf, s.err = s.buf[:have+read], err
	}
	return s.err == nil
}
