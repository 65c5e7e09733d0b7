package redislog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// keepOut is the largest write buffer that is kept between flushes.
const keepOut = 4 << 20

// wire speaks the protocol by hand on one socket: commands are encoded into out,
// flushed with one write, and answers are read from one buffer. One goroutine
// uses it; close may be called by any.
type wire struct {
	conn    net.Conn
	addr    string
	timeout time.Duration
	in      reader
	out     []byte
	// unanswered counts the commands encoded and not yet answered.
	unanswered int
	// doomed is set once the server has refused because it is not the primary. Then no new
	// command is sent, and the connection closes after its last answer.
	doomed error
	// due is the deadline of the answers to the last flush.
	due time.Time
	// err is the error that ended the connection.
	err    error
	closed atomic.Bool
	// onLost, if set, is called when the connection is lost, or when the server answers that
	// another one has the key. It reports whether another server may have the key.
	onLost func(addr, refusal string) (elsewhere bool)
	// elsewhere is what onLost reported about the refusal doomed.
	elsewhere bool
	// onClosed, if set, is called when the connection has ended.
	onClosed func()
	// made and used are when the connection was made, and when it returned to its pool.
	made, used time.Time
}

func newWire(conn net.Conn, addr string, timeout time.Duration) *wire {
	return &wire{conn: conn, addr: addr, timeout: timeout, in: newReader(conn), made: time.Now()}
}

// encode encodes a command of words.
func (w *wire) encode(words ...string) {
	w.out = appendArray(w.out, len(words))
	for _, word := range words {
		w.out = appendBulk(w.out, word)
	}
	w.unanswered++
}

// encodeCommand encodes a command that may have other words than strings.
func (w *wire) encodeCommand(cmd command) {
	w.out = appendArray(w.out, len(cmd))
	for _, word := range cmd {
		switch word := word.(type) {
		case string:
			w.out = appendBulk(w.out, word)
		case []byte:
			w.out = appendBulk(w.out, word)
		default:
			w.out = appendBulk(w.out, fmt.Sprint(word))
		}
	}
	w.unanswered++
}

// flush writes the encoded commands, and sets the deadline of their answers to
// now+timeout+block. One deadline for all of them saves reading the clock for each
// answer.
func (w *wire) flush(op string, block time.Duration) error {
	if w.err == nil && w.doomed != nil {
		_ = w.fail(op, w.doomed)
	}
	if w.err != nil {
		return w.err
	}
	if len(w.out) == 0 {
		return nil
	}
	now := time.Now()
	err := w.conn.SetWriteDeadline(now.Add(w.timeout))
	if err == nil {
		_, err = w.conn.Write(w.out)
	}
	if err == nil {
		w.due = now.Add(w.timeout + block)
		err = w.conn.SetReadDeadline(w.due)
	}
	if err != nil {
		return w.fail(op, err)
	}
	if w.out = w.out[:0]; cap(w.out) > keepOut {
		w.out = nil
	}
	return nil
}

// await waits at most d until the next answer has begun to come, and reports
// whether it is a string that is there as a whole.
func (w *wire) await(op string, d time.Duration) bool {
	if w.unanswered == 0 {
		return false
	}
	if w.err == nil && len(w.in.buffered()) == 0 {
		err := w.conn.SetReadDeadline(time.Now().Add(d))
		if err == nil {
			err = w.in.fill()
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = w.conn.SetReadDeadline(w.due)
		}
		if err != nil {
			_ = w.fail(op, err)
		}
	}
	if w.err != nil {
		return false
	}
	answer, err := parseBulk(w.in.buffered(), 0)
	return err == nil && answer.start != nilLen
}

// encodeRecord encodes an append. head has its first words, as many as words says.
func (w *wire) encodeRecord(words int, head []byte, id evtid.ID, fields []evtlog.Field) {
	var entry, branded [24]byte
	out := appendArray(w.out, words+3+2*len(fields))
	out = append(out, head...)
	out = appendBulk(out, id.AppendEntry(entry[:0]))
	out = append(out, "$2\r\n"+evtlog.IDField+"\r\n"...)
	out = appendBulk(out, id.AppendTo(branded[:0]))
	for _, f := range fields {
		out = appendBulk(out, f.Name)
		out = appendBulk(out, f.Value)
	}
	w.out = out
	w.unanswered++
}

// answer consumes the first line of the next answer. A refusal is a
// *ServerError.
func (w *wire) answer(op string) (header, error) {
	if w.err != nil {
		return header{}, w.err
	}
	if w.unanswered == 0 {
		return header{}, w.fail(op, protocolError("an answer was read that no command asked for"))
	}
	h, err := w.in.line()
	if err != nil {
		return header{}, w.fail(op, err)
	}
	w.unanswered--
	if h.kind == '-' {
		return header{}, w.refused(op, string(h.text))
	}
	return h, nil
}

// refused returns the typed error of a refusal. It ends the connection if the server is not
// the primary.
func (w *wire) refused(op, message string) error {
	refusal := serverError(op, w.addr, message)
	if lookUp(message).closes {
		w.doomed = refusal
		w.elsewhere = w.onLost != nil && w.onLost(w.addr, message)
		refusal.elsewhere = w.elsewhere
	}
	if w.doomed != nil && w.unanswered == 0 {
		_ = w.fail(op, w.doomed)
	}
	return refusal
}

// integer reads an integer answer.
func (w *wire) integer(op string) (int64, error) {
	h, err := w.answer(op)
	if err != nil {
		return 0, err
	}
	if h.kind != ':' {
		return 0, w.fail(op, protocolError("the answer is not an integer"))
	}
	return h.n, nil
}

// array reads the first line of an array answer; nilLen is a nil one.
func (w *wire) array(op string) (int64, error) {
	h, err := w.answer(op)
	if err != nil {
		return 0, err
	}
	if h.kind != '*' && !(h.kind == '$' && h.n == nilLen) {
		return 0, w.fail(op, protocolError("the answer is not an array"))
	}
	return h.n, nil
}

// endUnlessIdle ends the connection if an answer is missing or bytes are left: they would be
// taken for the answer to a later command.
func (w *wire) endUnlessIdle(err error) error {
	if w.err == nil && (w.unanswered != 0 || len(w.in.buffered()) != 0) {
		return w.fail("reuse", protocolError("answers and commands do not match"))
	}
	return err
}

// fail ends the connection. It returns the first failure of the connection.
func (w *wire) fail(op string, err error) error {
	if w.err == nil {
		if w.closed.Load() {
			err = net.ErrClosed
		}
		w.err = &ConnError{Op: op, Addr: w.addr, Err: err}
		_ = w.conn.Close()
		if w.onClosed != nil {
			w.onClosed()
		}
		if w.onLost != nil && w.doomed == nil && !w.closed.Load() {
			w.onLost(w.addr, "")
		}
	}
	return w.err
}

// close ends the connection and unblocks a call that waits on it.
func (w *wire) close() error {
	if w.closed.Swap(true) {
		return nil
	}
	if w.onClosed != nil {
		w.onClosed()
	}
	_ = w.conn.Close()
	return nil
}

// within runs f, and closes the connection if ctx ends first. An error of f is then the cause
// of ctx. A caller that gives up says nothing about the server, so onLost is not called then.
func (w *wire) within(ctx context.Context, op string, f func() error) error {
	detach := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			_ = w.close()
		}
		_ = w.conn.Close()
	})
	err := f()
	if detach() {
		return err
	}
	ended := &ConnError{Op: op, Addr: w.addr, Err: context.Cause(ctx)}
	_ = w.fail(op, ended.Err)
	var lost *ConnError
	if errors.As(err, &lost) {
		return ended
	}
	return err
}

// ask runs one command, and closes the connection if ctx ends first.
func (w *wire) ask(ctx context.Context, words ...string) (reply any, err error) {
	op := words[0]
	err = w.within(ctx, op, func() (err error) {
		w.encode(words...)
		if err = w.flush(op, 0); err == nil {
			reply, err = w.value(op)
		}
		return err
	})
	return reply, err
}
