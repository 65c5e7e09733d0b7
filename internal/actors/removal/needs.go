package removal

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Needs describes the records of a stream that its consumer groups still need.
type Needs struct {
	Groups map[string]redislog.Position
	// DeadLetters lists the open dead letters.
	DeadLetters []DeadLetter
}

// DeadLetter identifies an open dead letter. Origin is the ID of its original record.
type DeadLetter struct {
	ID, Origin evtlog.ID
	Group, Key string
}

// Unhandled counts, for each group, the given records that the group has not handled successfully. It
// omits the groups that have handled all of them.
func (n Needs) Unhandled(records []evtlog.ID) map[string]int {
	counts := map[string]int{}
	for group, position := range n.Groups {
		open := map[evtlog.ID]bool{}
		for _, u := range position.Unfinished {
			open[u.ID] = true
		}
		for _, l := range n.DeadLetters {
			if l.Group == group {
				open[l.Origin] = true
			}
		}
		for _, id := range records {
			if open[id] || position.Read.Less(id) {
				counts[group]++
			}
		}
	}
	return counts
}

// split returns the candidates that no group needs, and an error that explains what delays the others.
// keys maps the IDs of the groups' unfinished records to their keys.
func (n Needs) split(due []candidate, keys map[evtlog.ID]string) (free []candidate, delay error) {
	var reasons []string
	delayed := map[string]bool{}
	for _, group := range slices.Sorted(maps.Keys(n.Groups)) {
		needed := neededBy(n.Groups[group], due, keys)
		for _, c := range needed {
			delayed[c.key] = true
		}
		if len(needed) > 0 {
			reasons = append(reasons, fmt.Sprintf("group %s has not handled the records of %s", group, countKeys(len(needed))))
		}
	}

	letters := map[string]DeadLetter{}
	for _, l := range n.DeadLetters {
		letters[l.Key] = l
	}
	var open []DeadLetter
	for _, c := range due {
		if l, hasDeadLetter := letters[c.key]; hasDeadLetter {
			open = append(open, l)
		} else if !delayed[c.key] {
			free = append(free, c)
		}
	}
	if len(open) > 0 {
		reasons = append(reasons, fmt.Sprintf("dead letters are open for %s (such as %s of group %s)", countKeys(len(open)), open[0].ID, open[0].Group))
	}
	if len(reasons) == 0 {
		return free, nil
	}
	return free, errors.New(strings.Join(reasons, ", and ") + "; let the groups catch up, retry or drop their dead letters, and wait for the next hourly attempt")
}

// neededBy returns the candidates that have a record which a group has not read or not acknowledged.
func neededBy(group redislog.Position, due []candidate, keys map[evtlog.ID]string) (needed []candidate) {
	unfinished := map[string]bool{}
	for _, u := range group.Unfinished {
		unfinished[keys[u.ID]] = true
	}
	for _, c := range due {
		if group.Read.Less(c.last) || unfinished[c.key] {
			needed = append(needed, c)
		}
	}
	return needed
}

func countKeys(n int) string {
	if n == 1 {
		return "1 key"
	}
	return fmt.Sprint(n, " keys")
}
