package redislog

import (
	"context"
	"errors"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// command is the name of a command, or a [*redis.Script], followed by the arguments.
type command []any

// session runs commands on one connection.
type session struct{ *redisconn.Conn }

// do runs one command. A script is sent by its hash, and again as source if the server lacks it.
func (s *session) do(cmd command) (any, error) {
	if script, ok := cmd[0].(*redis.Script); ok {
		return script.Do(s.Conn, cmd[1:]...)
	}
	return s.Do(cmd[0].(string), cmd[1:]...)
}

// send buffers commands, and the next Flush reports any error. A script is sent as source, because
// after a NOSCRIPT reply the rest of the pipeline would still run.
func (s *session) send(cmds ...command) {
	for _, cmd := range cmds {
		if script, ok := cmd[0].(*redis.Script); ok {
			_ = script.Send(s.Conn, cmd[1:]...)
		} else {
			_ = s.Send(cmd[0].(string), cmd[1:]...)
		}
	}
}

// pipeline runs commands in one round trip. An error reply becomes an element of the result, and
// only a connection failure is returned as the error.
func (s *session) pipeline(cmds ...command) ([]any, error) {
	s.send(cmds...)
	return s.receive(len(cmds))
}

// receive flushes, and reads n replies like pipeline.
func (s *session) receive(n int) ([]any, error) {
	replies, err := make([]any, n), s.Flush()
	for i := 0; i < n && err == nil; i++ {
		replies[i], err = s.Receive()
		if err != nil && !errors.As(err, new(*ConnError)) {
			replies[i], err = err, nil
		}
	}
	return replies, err
}

// pipelineAll is like pipeline, but returns the first error reply as its error.
func (s *session) pipelineAll(cmds ...command) ([]any, error) {
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return replies, err
	}
	return replies, firstError(replies...)
}

// firstError returns the first of the replies that is an error, or nil.
func firstError(replies ...any) error {
	for _, reply := range replies {
		if err, ok := reply.(error); ok {
			return err
		}
	}
	return nil
}

// receiveAs reads a reply and converts it with a helper such as [redis.Int64]. A reply of the wrong
// type closes the connection.
func receiveAs[T any](s *session, convert func(any, error) (T, error)) (value T, err error) {
	reply, err := s.Receive()
	if err != nil {
		return value, err
	}
	value, err = convert(reply, nil)
	if err != nil {
		return value, s.Fail(malformed(err))
	}
	return value, nil
}

// with calls f with a pooled connection to the server that owns key. See [redisconn.Client.With].
func (c *Client) with(ctx context.Context, key, op string, f func(*session) error) error {
	return c.conns.With(ctx, key, op, func(conn *redisconn.Conn) error { return f(&session{conn}) })
}

func (l *Log) with(ctx context.Context, op string, f func(*session) error) error {
	if err := l.check(op); err != nil {
		return err
	}
	return l.client.with(ctx, l.stream.Key(), l.op(op), func(s *session) error {
		if err := l.endEpochAfterRestart(s); err != nil {
			return err
		}
		return f(s)
	})
}

// exec runs one command on a pooled connection. A nil decode accepts any reply.
func (l *Log) exec(ctx context.Context, op string, cmd command, decode func(reply any) error) error {
	return l.with(ctx, op, cmd.then(decode))
}

// then returns the function that runs cmd and decodes its reply.
func (cmd command) then(decode func(reply any) error) func(*session) error {
	return func(s *session) error {
		reply, err := s.do(cmd)
		if err != nil {
			return err
		}
		if decode == nil {
			return nil
		}
		return decode(reply)
	}
}

// query runs one command and converts its reply with a helper such as [redis.Bool].
func query[T any](ctx context.Context, l *Log, op string, cmd command, convert func(any, error) (T, error)) (value T, err error) {
	err = l.exec(ctx, op, cmd, func(reply any) (err error) {
		value, err = convert(reply, nil)
		return malformed(err)
	})
	return value, err
}

// dial makes a private connection to the server of the stream.
func (l *Log) dial(ctx context.Context, role, op string) (*session, error) {
	if err := l.check(op); err != nil {
		return nil, err
	}
	conn, err := l.client.conns.Dial(ctx, l.stream.Key(), role)
	if err != nil {
		return nil, err
	}
	conn.Op = l.op(op)
	s := &session{conn}
	if err := conn.Within(ctx, func() error { return l.endEpochAfterRestart(s) }); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return s, nil
}
