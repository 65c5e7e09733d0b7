package redislog

import (
	"context"
	"errors"
	"time"
)

// command is a command's words: strings, byte slices and whole numbers.
type command []any

// session is one pooled connection for the length of one operation.
type session struct {
	wire *wire
	// op is the operation, as errors name it.
	op string
}

// Pauses between two attempts at a key whose server changes.
const (
	elsewhereMin = 25 * time.Millisecond
	elsewhereMax = 250 * time.Millisecond
)

// with runs f on a pooled connection to the server of a key. While a cluster moves the
// key, or during a failover, it waits for the new server, up to CommandTimeout, and runs f
// again. That is safe, because a server that refers to another one has not run the command.
// So f must begin with an empty result.
func (c *Client) with(ctx context.Context, key, op string, f func(*session) error) error {
	began := time.Now()
	for pause := elsewhereMin; ; pause = min(2*pause, elsewhereMax) {
		if c.closed.Load() {
			return c.errClosed(op)
		}
		addr, err := c.topology.address(ctx, key)
		if err != nil {
			return err
		}
		elsewhere, err := c.attempt(ctx, addr, op, f)
		if !elsewhere || time.Since(began) > c.cfg.CommandTimeout {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}

// attempt runs f once, at the given server. elsewhere is true if the server refused because
// another one has the key. A connection is closed if its answers made no sense, or if some are
// left: the next one could be the answer to something else.
func (c *Client) attempt(ctx context.Context, addr, op string, f func(*session) error) (elsewhere bool, err error) {
	p := c.pool(addr)
	w, err := c.take(ctx, p, addr, op)
	if err != nil {
		return false, err
	}
	defer p.put(w)
	err = w.within(ctx, op, func() error { return f(&session{wire: w, op: op}) })
	var nonsense protocolError
	if errors.As(err, &nonsense) {
		err = w.fail(op, nonsense)
	}
	err = w.endUnlessIdle(err)
	if w.err != nil {
		c.cfg.Logger.Debug("redislog: connection dropped", "op", op, "addr", addr, "err", w.err)
	}
	return w.elsewhere && err != nil, err
}

// do runs one command.
func (s *session) do(cmd command) (any, error) {
	replies, err := s.all(cmd)
	if err != nil {
		return nil, err
	}
	return replies[0], nil
}

// pipeline runs the commands in one round trip. Refusals are elements of the
// result; err is about the connection only.
func (s *session) pipeline(cmds ...command) ([]any, error) {
	for _, cmd := range cmds {
		s.wire.encodeCommand(cmd)
	}
	if err := s.wire.flush(s.op, 0); err != nil {
		return nil, err
	}
	replies := make([]any, len(cmds))
	for i := range replies {
		reply, err := s.wire.value(s.op)
		var lost *ConnError
		switch {
		case errors.As(err, &lost):
			return nil, err
		case err != nil:
			replies[i] = err
		default:
			replies[i] = reply
		}
	}
	return replies, nil
}

// all runs the commands in one round trip and fails with the first refusal.
func (s *session) all(cmds ...command) ([]any, error) {
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return nil, err
	}
	for _, r := range replies {
		if err := s.refusal(r); err != nil {
			return nil, err
		}
	}
	return replies, nil
}

// refusal returns the typed error of a reply that is one.
func (s *session) refusal(reply any) error {
	err, _ := reply.(error)
	return err
}

// ask runs one command on a pooled connection, and decodes its answer. If decode fails,
// the connection is closed and does not return to the pool. A nil decode accepts any
// answer.
func (c *Client) ask(ctx context.Context, key, op string, cmd command, decode func(reply any) error) error {
	return c.with(ctx, key, op, func(s *session) error {
		reply, err := s.do(cmd)
		if err != nil || decode == nil {
			return err
		}
		return decode(reply)
	})
}
