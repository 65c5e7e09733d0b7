package redisconn

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
)

// Conn is a [redis.Conn] with deadlines and typed errors: a [*ServerError] leaves the following
// replies readable, a [*ConnError] is final. One goroutine uses it; any may call [Conn.Close].
type Conn struct {
	// Op names the current operation in errors. Addr is the server's address.
	Op, Addr string
	// Block is how long the server may block before it replies, on top of CommandTimeout.
	Block time.Duration

	client *Client
	redigo redis.Conn
	socket socket
	// pending counts the commands whose reply has not been read; due is the deadline of the replies.
	pending int
	due     time.Time
	// final is a rejection after which no command is sent, such as READONLY. The connection
	// closes after its last reply.
	final  *ServerError
	err    error
	closed atomic.Bool
	// tracked is true if the client is notified of the loss of the connection.
	tracked bool
	// generation is that of the pool when it dialled the connection.
	generation int64
}

// Send buffers a command. [Conn.Flush] repeats its error.
func (c *Conn) Send(command string, args ...any) error {
	c.pending++
	if err := cmp.Or(c.redigo.Send(command, args...), c.redigo.Flush()); err != nil {
		return c.Fail(err)
	}
	return nil
}

// SendEncoded buffers the one command that encode appends to its argument.
func (c *Conn) SendEncoded(encode func([]byte) []byte) {
	c.pending++
	c.socket.out = encode(c.socket.out)
}

// Flush writes the buffered commands and calls [Conn.ResetDeadline].
func (c *Conn) Flush() error {
	if c.final != nil {
		return c.Fail(c.final)
	}
	s := &c.socket
	if c.err != nil || len(s.out) == 0 {
		return c.err
	}
	_ = s.SetWriteDeadline(time.Now().Add(c.client.cfg.CommandTimeout)) // fails only if Write does
	c.ResetDeadline()
	if _, err := s.Conn.Write(s.out); err != nil {
		return c.Fail(err)
	}
	if s.out = s.out[:0]; cap(s.out) > keepOut {
		s.out = nil
	}
	return nil
}

// ResetDeadline gives all outstanding replies CommandTimeout and Block from now.
func (c *Conn) ResetDeadline() {
	c.due = time.Now().Add(c.client.cfg.CommandTimeout + c.Block)
	_ = c.socket.Conn.SetReadDeadline(c.due) // fails only if Read does
}

// Peek waits at most d for an outstanding reply to begin, and returns the bytes that have arrived.
// Its timeout does not close the connection.
func (c *Conn) Peek(d time.Duration) []byte {
	in := &c.socket.in
	if c.pending == 0 || c.err != nil {
		return nil
	}
	if len(in.buf) == 0 {
		_ = c.socket.Conn.SetReadDeadline(time.Now().Add(d))
		if !in.need(1) && !errors.Is(in.err, os.ErrDeadlineExceeded) {
			_ = c.Fail(in.err)
		}
		in.err = nil
		_ = c.socket.Conn.SetReadDeadline(c.due)
	}
	return in.buf
}

// Receive returns the next reply.
func (c *Conn) Receive() (any, error) {
	if c.err != nil || c.pending == 0 {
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

// Scan is [Conn.Receive] for the hot paths: decode scans the whole reply in place. It is not called
// for a rejection.
func (c *Conn) Scan(decode func(*Scanner)) error {
	in := &c.socket.in
	if c.err != nil || c.pending == 0 || !in.need(1) || in.buf[0] == '-' {
		_, err := c.Receive()
		return err
	}
	c.pending--
	if decode(in); in.err != nil {
		return c.Fail(in.err)
	}
	in.Take()
	return nil
}

// Do runs one command. No reply may be outstanding. The empty command returns c itself, which is
// the only way through the wrapper of [redis.Pool].
func (c *Conn) Do(command string, args ...any) (any, error) {
	if command == "" {
		return c, nil
	}
	if err := cmp.Or(c.Send(command, args...), c.Flush()); err != nil {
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

// Within runs f, and closes the connection if ctx ends first. A [*ConnError] then has the cause of ctx.
func (c *Conn) Within(ctx context.Context, f func() error) error {
	interrupt := func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			_ = c.Close() // not a loss: a caller that gives up says nothing about the server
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

// Rejected returns the typed error of a rejection, and notes if it ends the connection.
func (c *Conn) Rejected(message redis.Error) error {
	if strings.HasPrefix(string(message), "NOSCRIPT ") {
		return message // redis.Script recognises it by this text, and sends the source
	}
	err := Rejection(c.Op, c.Addr, string(message))
	if lookUp(err.Message).closes {
		c.final = err
		err.elsewhere = c.tracked && c.client.lost(c.Addr, err.Message)
	}
	if c.final != nil && c.pending == 0 {
		_ = c.Fail(c.final)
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
	} else if c.tracked && c.final == nil {
		c.client.lost(c.Addr, "")
	}
	c.err = &ConnError{Op: c.Op, Addr: c.Addr, Err: cause}
	_ = c.Close()
	return c.err
}

// Err returns the first failure of the connection, a [*ConnError], or nil.
func (c *Conn) Err() error { return c.err }

// Close closes the connection and unblocks a call that waits on it. It may be called twice.
func (c *Conn) Close() error {
	c.closed.Store(true)
	c.client.conns.Delete(c)
	_ = c.socket.Close()
	return nil
}
