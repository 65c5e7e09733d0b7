package redislog

import (
	"context"
	"embed"
	"errors"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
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

// send buffers commands; Flush reports their errors. A script is sent as source, because the
// commands behind it would run despite a NOSCRIPT.
func (s *session) send(cmds ...command) {
	for _, cmd := range cmds {
		if script, ok := cmd[0].(*redis.Script); ok {
			_ = script.Send(s.Conn, cmd[1:]...)
		} else {
			_ = s.Send(cmd[0].(string), cmd[1:]...)
		}
	}
}

// pipeline runs commands in one round trip. Rejections are elements of the result; the error is
// about the connection only.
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

// all is pipeline, but fails with the first rejection.
func (s *session) all(cmds ...command) ([]any, error) {
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return replies, err
	}
	return replies, rejection(replies...)
}

// rejection returns the first of the replies that is an error, or nil.
func rejection(replies ...any) error {
	for _, reply := range replies {
		if err, ok := reply.(error); ok {
			return err
		}
	}
	return nil
}

// next reads a reply and converts it, as by [redis.Int64]. A mismatch closes the connection.
func next[T any](s *session, convert func(any, error) (T, error)) (value T, err error) {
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

// with runs f by the rules of [redisconn.Client.With].
func (c *Client) with(ctx context.Context, key, op string, f func(*session) error) error {
	return c.conns.With(ctx, key, op, func(conn *redisconn.Conn) error { return f(&session{conn}) })
}

func (l *Log) with(ctx context.Context, op string, f func(*session) error) error {
	if err := l.check(op); err != nil {
		return err
	}
	return l.c.with(ctx, l.stream.Key(), l.op(op), f)
}

// ask runs one command on a pooled connection. A nil decode accepts any reply.
func (l *Log) ask(ctx context.Context, op string, cmd command, decode func(reply any) error) error {
	return l.with(ctx, op, cmd.then(decode))
}

// then returns the function that runs cmd and decodes its reply.
func (cmd command) then(decode func(reply any) error) func(*session) error {
	return func(s *session) error {
		reply, err := s.do(cmd)
		if err != nil || decode == nil {
			return err
		}
		return decode(reply)
	}
}

// query is ask with one of redigo's reply helpers, such as [redis.Bool].
func query[T any](ctx context.Context, l *Log, op string, cmd command, convert func(any, error) (T, error)) (value T, err error) {
	err = l.ask(ctx, op, cmd, func(reply any) (err error) {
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
	conn, err := l.c.conns.Dial(ctx, l.stream.Key(), role)
	if err != nil {
		return nil, err
	}
	conn.Op = l.op(op)
	return &session{conn}, nil
}

//go:embed scripts/*.lua
var scriptFiles embed.FS

// The server runs each script atomically. The head of each file describes its keys, arguments
// and reply.
var (
	trimScript         = groupScript("trim")
	rewindScript       = groupScript("rewind")
	fillScript         = groupScript("fill")
	pruneScript        = groupScript("prune")
	claimScript        = groupScript("claim")
	markGoneScript     = groupScript("mark_gone")
	deleteGroupScript  = script("delays", "delete_group")
	placeScript        = groupScript("place")
	checkScript        = groupScript("check")
	publishScript      = groupScript("publish")
	checkpointScript   = groupScript("checkpoint")
	peekScript         = script("deliveries", "peek")
	redriveScript      = script("redrive")
	failuresScript     = script("deliveries", "failures")
	touchScript        = script("deliveries", "touch")
	removeMemberScript = script("remove_member")
	createStreamScript = script("create_stream")
	leaseScript        = script("lease")
	pauseScript        = script("pause")
	writerNumberScript = script("writernumber")
	dueScript          = script("due")
	setDelayScript     = script("delays", "set_delay")
	countErasureScript = script("count_erasure")
	dropUnreadScript   = groupScript("drop_unread")

	checkStampScript       = script("server_id", "stamp", "check_stamp")
	swapStampScript        = script("server_id", "stamp", "swap_stamp")
	readPositionsScript    = script("deliveries", "shared", "server_id", "stamp", "read_positions")
	restorePositionsScript = script("deliveries", "shared", "server_id", "stamp", "delays", "restore_positions")
)

func script(names ...string) *redis.Script { return redis.NewScript(-1, source(names...)) }

// groupScript returns a script that may call the functions of shared.lua.
func groupScript(name string) *redis.Script { return script("deliveries", "shared", name) }

// source joins files to one script, without the lines that are comments.
func source(names ...string) string {
	var b strings.Builder
	for _, name := range names {
		text, err := scriptFiles.ReadFile("scripts/" + name + ".lua")
		if err != nil {
			panic(err) // the name is a constant of this file
		}
		for line := range strings.Lines(string(text)) {
			if !strings.HasPrefix(strings.TrimSpace(line), "--") {
				b.WriteString(line)
			}
		}
	}
	return b.String()
}

// eval returns the command that runs a script on some keys.
func eval(script *redis.Script, keys []string, args ...any) command {
	cmd := command{script, len(keys)}
	for _, key := range keys {
		cmd = append(cmd, key)
	}
	return append(cmd, args...)
}

// groupKeys are the keys of the scripts about one group.
func (l *Log) groupKeys(group string) []string {
	return []string{l.stream.Key(), l.stream.CatchUpStream(group), l.stream.Trimmed()}
}

func (l *Log) placeKeys(group string) []string {
	return append(l.groupKeys(group), l.stream.Rewound(), l.stream.Began(group), l.stream.Missed(group))
}

// memberKeys are the two streams that a member reads.
func (l *Log) memberKeys(group string) []string {
	return []string{l.stream.Key(), l.stream.CatchUpStream(group)}
}

// flatMap reads the name-value list of a reply to XINFO. For any other reply it returns an
// empty map, as if the server did not report the values.
func flatMap(reply any) map[string]any {
	list, _ := reply.([]any)
	m := make(map[string]any, len(list)/2)
	for i := 0; i+1 < len(list); i += 2 {
		name, err := redis.String(list[i], nil)
		if err == nil {
			m[name] = list[i+1]
		}
	}
	return m
}

// intOr returns an integer of a reply, or other if it is absent or nil.
func intOr(reply any, other int64) int64 {
	n, err := redis.Int64(reply, nil)
	if err != nil {
		return other
	}
	return n
}

// entryID reads an entry id. raw is set, and id zero, when no EVT id has that
// position.
func entryID(text string) (id evtid.ID, raw string, err error) {
	id, err = evtid.ParseEntry(text)
	if errors.Is(err, evtid.ErrOverflow) {
		return evtid.ID{}, text, nil
	}
	if err != nil {
		return evtid.ID{}, "", protocolError("an entry's id is not one")
	}
	return id, "", nil
}

// firstID reads the id of the first entry of a range's reply; found is false
// if the range is empty. A foreign position is rounded down.
func firstID(reply any) (id evtid.ID, raw string, found bool, err error) {
	entries, _ := reply.([]any)
	if len(entries) == 0 {
		return evtid.ID{}, "", false, nil
	}
	if err := scan(entries[0], &raw); err != nil {
		return evtid.ID{}, raw, false, err
	}
	id, err = idAtOrBelow(raw)
	return id, raw, err == nil, err
}

// isNoKey reports whether the server said that the stream does not exist.
func isNoKey(err error) bool {
	var server *ServerError
	return errors.As(err, &server) && strings.Contains(server.Message, "no such key")
}

// malformed turns the error of a reply helper into one that closes the connection.
func malformed(err error) error {
	if err == nil {
		return nil
	}
	return protocolError(err.Error())
}

// scan copies the first elements of an array to dest, by the rules of [redis.Scan].
func scan(reply any, dest ...any) error {
	list, _ := reply.([]any)
	_, err := redis.Scan(list, dest...)
	return malformed(err)
}

func words(reply any) ([]string, error) {
	list, err := redis.Strings(reply, nil)
	return list, malformed(err)
}
