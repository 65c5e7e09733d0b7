package memredis

import (
	"math"
	"strconv"
	"strings"

	"github.com/tidwall/btree"
)

// sortedSet is the value of a sorted set. The key is deleted when the set becomes empty.
type sortedSet struct {
	scores map[string]float64
	order  *btree.BTreeG[scored]
}

type scored struct {
	score  float64
	member string
}

func newSortedSet() *sortedSet {
	less := func(a, b scored) bool {
		return a.score < b.score || a.score == b.score && a.member < b.member
	}
	return &sortedSet{scores: map[string]float64{}, order: newTree(less)}
}

// remove removes a member, and reports whether it existed.
func (z *sortedSet) remove(d *database, member string) bool {
	score, found := z.scores[member]
	if found {
		removeMember(d, z.scores, member)
		z.order.Delete(scored{score, member})
	}
	return found
}

func formatFloat(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) }

func (a *arguments) score() float64 {
	score, err := strconv.ParseFloat(a.word(), 64)
	isNumber := err == nil && !math.IsNaN(score)
	if !isNumber {
		a.fail(errorReply("ERR value is not a valid float"))
	}
	return score
}

func zAdd(c *client, a *arguments) (any, error) {
	key, onlyNew := a.word(), a.option("NX")
	items := make([]scored, 0, len(a.words)/2)
	items = append(items, scored{a.score(), a.word()})
	for a.more() {
		items = append(items, scored{a.score(), a.word()})
	}
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return nil, err
	}
	if z == nil {
		z = newSortedSet()
		c.server.db.put(key, z)
	}
	before := len(z.scores)
	for _, item := range items {
		old, found := z.scores[item.member]
		if found && onlyNew {
			continue
		}
		if found {
			z.order.Delete(scored{old, item.member})
		}
		putMember(c.server.db, z.scores, item.member, item.score)
		z.order.Set(item)
	}
	return len(z.scores) - before, nil
}

func zRem(c *client, a *arguments) (any, error) {
	key, members := a.word(), a.rest()
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return 0, err
	}
	if z == nil {
		return 0, nil
	}
	removed := 0
	for _, member := range members {
		removed += boolReply(z.remove(c.server.db, member))
	}
	if len(z.scores) == 0 {
		c.server.db.delete(key)
	}
	return removed, nil
}

func zCard(c *client, a *arguments) (any, error) {
	z, err := lookup[*sortedSet](c, a, a.word())
	if err != nil {
		return 0, err
	}
	if z == nil {
		return 0, nil
	}
	return len(z.scores), nil
}

func zScore(c *client, a *arguments) (any, error) {
	key, member := a.word(), a.word()
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return nil, err
	}
	if z == nil {
		return nil, nil
	}
	if score, found := z.scores[member]; found {
		return formatFloat(score), nil
	}
	return nil, nil
}

// zRandMember takes its sample from the random order of a Go map.
func zRandMember(c *client, a *arguments) (any, error) {
	key, count := a.word(), a.integer()
	if count < 0 {
		a.fail(errSyntax)
	}
	var sample []string
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return sample, err
	}
	if z == nil {
		return sample, nil
	}
	for member := range z.scores {
		if int64(len(sample)) == count {
			break
		}
		sample = append(sample, member)
	}
	return sample, nil
}

func zRange(c *client, a *arguments) (any, error) {
	key, first, last, withScores := a.word(), a.integer(), a.integer(), a.option("WITHSCORES")
	var reply []string
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return reply, err
	}
	if z == nil {
		return reply, nil
	}
	size := int64(len(z.scores))
	if first < 0 {
		first += size
	}
	if last < 0 {
		last += size
	}
	for rank := max(first, 0); rank <= min(last, size-1); rank++ {
		item, _ := z.order.GetAt(int(rank))
		reply = append(reply, item.member)
		if withScores {
			reply = append(reply, formatFloat(item.score))
		}
	}
	return reply, nil
}

// lexBound is one end of a range of members.
type lexBound struct {
	member    string
	exclusive bool
}

// lexBound reads [member or (member.
func (a *arguments) lexBound() lexBound {
	word := a.word()
	if !strings.HasPrefix(word, "[") && !strings.HasPrefix(word, "(") {
		a.fail(errorReply("ERR min or max not valid string range item"))
		return lexBound{}
	}
	return lexBound{member: word[1:], exclusive: word[0] == '('}
}

func zRangeByLex(c *client, a *arguments) (any, error) { return rangeByLex(c, a, ascending) }

func zRevRangeByLex(c *client, a *arguments) (any, error) { return rangeByLex(c, a, descending) }

// direction is the order of a range. Its value equals the result of comparing a later item with an
// earlier item.
type direction int

const ascending, descending direction = 1, -1

// walk visits the items from an item on, until visit returns false.
func walk[T any](tree *btree.BTreeG[T], d direction, from T, visit func(T) bool) {
	if d == ascending {
		tree.Ascend(from, visit)
	} else {
		tree.Descend(from, visit)
	}
}

// rangeByLex relies on all members having the same score, as Redis does.
func rangeByLex(c *client, a *arguments, d direction) (any, error) {
	key, from, to := a.word(), a.lexBound(), a.lexBound()
	skip, count := int64(0), int64(-1)
	if a.option("LIMIT") {
		skip, count = a.integer(), a.integer()
	}
	var members []string
	z, err := lookup[*sortedSet](c, a, key)
	if err != nil {
		return members, err
	}
	if z == nil || skip < 0 {
		return members, nil
	}
	first, _ := z.order.Min()
	walk(z.order, d, scored{first.score, from.member}, func(item scored) bool {
		side := direction(strings.Compare(item.member, to.member))
		if side == d || side == 0 && to.exclusive || int64(len(members)) == count {
			return false
		}
		switch {
		case from.exclusive && item.member == from.member:
		case skip > 0:
			skip--
		default:
			members = append(members, item.member)
		}
		return true
	})
	return members, nil
}
