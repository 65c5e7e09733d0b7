package redislog

import (
	"embed"
	"strings"

	"github.com/gomodule/redigo/redis"
)

//go:embed scripts/*.lua
var scriptFiles embed.FS

// Redis runs each script atomically. The comment at the top of each file describes its keys,
// arguments and reply.
var (
	trimScript         = checkedScript("deliveries", "shared", "removed", "trim")
	fillScript         = groupScript("fill")
	pruneScript        = groupScript("prune")
	deleteGroupScript  = script("delays", "delete_group")
	placeScript        = checkedScript("deliveries", "shared", "place")
	checkScript        = checkedScript("deliveries", "shared", "check")
	ackScript          = checkedScript("ack")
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

	swapVersionScript      = checkedScript("version", "swap_version")
	readPositionsScript    = checkedScript("deliveries", "shared", "version", "read_positions")
	restorePositionsScript = checkedScript("deliveries", "shared", "version", "delays", "restore_positions")
)

func script(names ...string) *redis.Script { return redis.NewScript(-1, source(names...)) }

// groupScript returns a script that may call the functions of shared.lua.
func groupScript(name string) *redis.Script { return script("deliveries", "shared", name) }

// source concatenates Lua files into one script, and strips the comment lines.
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

// groupKeys returns the Redis keys that most group scripts take.
func (l *Log) groupKeys(group string) []string {
	return []string{l.stream.Key(), l.stream.CatchUpStream(group), TrimMarkKey(l.stream)}
}

func (l *Log) placeKeys(group string) []string {
	return append(l.groupKeys(group), GroupStartKey(l.stream, group), MissedKey(l.stream, group))
}

// memberKeys returns the Redis keys of the two streams that a group's members read.
func (l *Log) memberKeys(group string) []string {
	return []string{l.stream.Key(), l.stream.CatchUpStream(group)}
}
