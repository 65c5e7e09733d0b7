package redislog

import (
	"errors"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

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

// entryID parses a Redis entry ID. If it is not a valid record ID, id is zero and raw contains the
// text.
func entryID(text string) (id evtid.ID, raw string, err error) {
	id, err = evtid.ParseEntry(text)
	if errors.Is(err, evtid.ErrOverflow) {
		return evtid.ID{}, text, nil
	}
	if err != nil {
		return evtid.ID{}, "", protocolError("malformed entry ID")
	}
	return id, "", nil
}

// firstID returns the ID of the first entry in an XRANGE reply, rounded down to a valid record ID.
// found is false if the range is empty.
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

func stringsOf(reply any) ([]string, error) {
	list, err := redis.Strings(reply, nil)
	return list, malformed(err)
}
