package memredis_test

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
)

// normalize removes the parts of a reply that may differ between two correct servers. It may modify the reply.
func (p *pair) normalize(words []string, reply any) any {
	if _, rejected := reply.(redis.Error); rejected || reply == nil || reply == "QUEUED" {
		return reply
	}
	switch commandName(words) {
	case "EVAL", "EVALSHA":
		if words[1] == forwardScript {
			return p.normalize(words[3:], reply)
		}
		if slices.Contains(p.filesOf(words), "read_positions.lua") {
			const groups, catchUpRows, liveRows = 4, 6, 7
			for _, group := range list(list(reply)[groups]) {
				roundIdleTimes(list(group)[catchUpRows])
				roundIdleTimes(list(group)[liveRows])
			}
		}
	case "XPENDING":
		if len(words) > 3 { // the summary form contains no times
			roundIdleTimes(reply)
		}
	case "PTTL":
		return roundToHours(reply)
	case "HKEYS", "KEYS", "SMEMBERS", "SUNION", "ZRANDMEMBER":
		sortUnordered(reply)
	case "SCAN":
		sortUnordered(list(reply)[1])
	case "XINFO STREAM":
		return infoFields(reply, "length", "last-generated-id", "max-deleted-entry-id", "entries-added", "first-entry", "entries", "groups")
	case "XINFO GROUPS":
		if p.lazyConsumers {
			return infoRows(reply, "name", "pending", "last-delivered-id")
		}
		return infoRows(reply, "name", "consumers", "pending", "last-delivered-id")
	case "XINFO CONSUMERS":
		const pending = 3
		rows := infoRows(reply, "name", "pending", "idle")
		return slices.DeleteFunc(rows, func(row any) bool { return p.lazyConsumers && list(row)[pending] == int64(0) })
	case "INFO":
		return slices.Concat(comparableInfo.FindAll(reply.([]byte), -1)...)
	case "TIME": // only the number of elements and the magnitude of the seconds can be equal
		return fmt.Sprint(len(list(reply)), len(text(list(reply)[0])))
	case "MEMORY USAGE", "CLIENT LIST": // these describe the implementation, so only the type can be equal
		return fmt.Sprintf("%T", reply)
	}
	return reply
}

// comparableInfo matches the lines of INFO that evtlog reads and that do not identify the server.
var comparableInfo = regexp.MustCompile(`(?m)^(role|connected_slaves|maxmemory|maxmemory_policy):.*\n`)

// roundToHours rounds a TTL or an idle time in milliseconds. The sequences set both in hours, so the
// real time that passes during a test cannot change the result. Negative values are codes, and are kept.
func roundToHours(reply any) any {
	ms := reply.(int64)
	if ms < 0 {
		return ms
	}
	return (time.Duration(ms) * time.Millisecond).Round(time.Hour).Milliseconds()
}

// roundIdleTimes rounds the idle times in rows of XPENDING.
func roundIdleTimes(rows any) {
	for _, row := range list(rows) {
		list(row)[2] = roundToHours(list(row)[2])
	}
}

// sortUnordered sorts a reply whose order Redis does not specify.
func sortUnordered(reply any) {
	slices.SortFunc(list(reply), func(a, b any) int { return slices.Compare(a.([]byte), b.([]byte)) })
}

// infoFields keeps the named fields of an XINFO reply, which are those that evtlog reads. The other
// fields vary with the version of Redis, and the in-process Redis omits them.
func infoFields(reply any, names ...string) (kept []any) {
	for field := range slices.Chunk(list(reply), 2) {
		name, value := string(field[0].([]byte)), field[1]
		switch {
		case name == "idle":
			value = roundToHours(value)
		case name == "groups" && list(value) != nil: // XINFO STREAM FULL
			value = infoRows(value, "name", "last-delivered-id", "pel-count")
		}
		if slices.Contains(names, name) {
			kept = append(kept, field[0], value)
		}
	}
	return kept
}

func infoRows(reply any, names ...string) (rows []any) {
	for _, row := range list(reply) {
		rows = append(rows, infoFields(row, names...))
	}
	return rows
}

// list returns the elements of an array reply, and nil for any other reply.
func list(reply any) []any {
	elements, _ := reply.([]any)
	return elements
}

// text formats a reply. The wording of errors varies with the version of Redis, so text keeps only an
// error's code and the phrases that evtlog looks for.
func text(reply any) string {
	switch r := reply.(type) {
	case []byte:
		return strconv.Quote(string(r))
	case []any:
		elements := make([]string, len(r))
		for i, element := range r {
			elements[i] = text(element)
		}
		return "[" + strings.Join(elements, " ") + "]"
	case redis.Error:
		for _, phrase := range []string{"ERR no such key", "ERR The ID specified in XADD", "ERR The stream has exhausted", "ERR unknown command"} {
			if strings.HasPrefix(string(r), phrase) {
				return "-" + phrase
			}
		}
		kind, _, _ := strings.Cut(string(r), " ")
		return "-" + kind
	}
	return fmt.Sprint(reply)
}
