package memredis

import (
	"maps"
	"slices"
)

// ReadCommand lets the differential test decode the traffic of redislog.
var ReadCommand = readCommand

// CommandNames returns the names of all commands that the server implements, such as "GET" and "XINFO GROUPS".
func CommandNames() []string {
	return slices.Concat(slices.Sorted(maps.Keys(dataCommands)), slices.Sorted(maps.Keys(clientCommands)), []string{"MULTI", "EXEC"})
}
