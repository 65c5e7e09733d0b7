package redislog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// MemberInfo describes a member of a group.
type MemberInfo struct {
	Name string
	// Pending counts the entries delivered to it and not acknowledged.
	Pending int64
	// Idle is the time since it last asked for anything, -1 if unknown.
	Idle time.Duration
}

// Members lists the members of a group. Without such a group the error is
// [evtlog.ErrNoGroup].
func (l *Log) Members(ctx context.Context, group string) (members []MemberInfo, err error) {
	err = l.with(ctx, "XINFO CONSUMERS "+group, func(s *session) error {
		replies, err := s.pipeline(command{"XINFO", "CONSUMERS", l.stream.Key(), group}, command{"XINFO", "CONSUMERS", l.stream.Late(group), group})
		if err = cmp.Or(err, rejection(replies[0])); err != nil {
			return err
		}
		if members, err = membersOf(nil, replies[0]); err == nil {
			members, err = membersOf(members, replies[1])
		}
		return err
	})
	return members, noGroup(err)
}

// membersOf adds the reply of XINFO CONSUMERS for one of the two streams.
func membersOf(members []MemberInfo, reply any) ([]MemberInfo, error) {
	list, _ := reply.([]any)
	for _, item := range list {
		info := flatMap(item)
		name, err := redis.String(info["name"], nil)
		if err != nil {
			return nil, protocolError("a member has no name")
		}
		m := MemberInfo{Name: name, Pending: intOr(info["pending"], 0), Idle: -1}
		if ms := intOr(info["idle"], -1); ms >= 0 {
			m.Idle = time.Duration(ms) * time.Millisecond
		}
		members = addMember(members, m)
	}
	return members, nil
}

func addMember(members []MemberInfo, m MemberInfo) []MemberInfo {
	for i := range members {
		if known := &members[i]; known.Name == m.Name {
			known.Pending += m.Pending
			if m.Idle >= 0 && (known.Idle < 0 || m.Idle < known.Idle) {
				known.Idle = m.Idle
			}
			return members
		}
	}
	return append(members, m)
}

// noGroup turns "no such key" into [evtlog.ErrNoGroup]: a stream that does not exist has no
// groups.
func noGroup(err error) error {
	var server *ServerError
	if !isNoKey(err) || !errors.As(err, &server) {
		return err
	}
	return redisconn.Rejection(server.Op, server.Addr, "NOGROUP the stream does not exist")
}

// MemberBusyError says that a member was not removed because entries are pending for it,
// and no successor was named or the member has worked on them lately. Stop it, or name
// another member that takes them over.
type MemberBusyError struct {
	Stream        evtlog.StreamName
	Group, Member string
}

// Error implements error.
func (e *MemberBusyError) Error() string {
	return fmt.Sprintf("redislog: member %s of group %s on %s still has pending entries; stop it, or let another member take them over, and try again", e.Member, e.Group, e.Stream)
}

// RemoveMember removes a member from a group and loses nothing that is pending for it:
// entries that it has not touched for minIdle go to successor, another member, in the
// same step. They count as idle for as long as before, so any peer may take them over.
// It returns how many it moved, also with an error, after which it can be called
// again.
//
// The error is a [*MemberBusyError] if entries are left, as for a member at work or without
// a successor, and [evtlog.ErrNoGroup] without such a group. A member that does not exist
// is no error.
func (l *Log) RemoveMember(ctx context.Context, group, member, successor string, minIdle time.Duration) (moved int64, err error) {
	if err := checkGroupMember(group, member); err != nil {
		return 0, err
	}
	if successor != "" {
		if err := keyspace.CheckMember(successor); err != nil {
			return 0, err
		}
	}
	if successor == member {
		return 0, badArgument("RemoveMember", "successor", "it is the member that is to be removed")
	}
	cmd := eval(removeMemberScript, l.memberKeys(group), group, member, successor, millis(minIdle))
	for again := true; again; {
		err := l.ask(ctx, "remove member "+group+"/"+member, cmd, func(reply any) error {
			parts, err := redis.Int64s(reply, nil)
			if err != nil || len(parts) != 3 {
				return protocolError("the script that removes a member has not returned three numbers")
			}
			moved, again = moved+parts[0], parts[1] == 1
			if parts[2] > 0 && !again {
				return &MemberBusyError{Stream: l.stream, Group: group, Member: member}
			}
			return nil
		})
		if err != nil {
			return moved, noGroup(err)
		}
	}
	return moved, nil
}

func checkGroupMember(group, member string) error {
	if err := keyspace.CheckGroup(group); err != nil {
		return err
	}
	return keyspace.CheckMember(member)
}
