package memredis

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/tidwall/btree"
	"github.com/tidwall/match"
)

const (
	errWrongType errorReply = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errNoKey     errorReply = "ERR no such key"
)

// database stores all keys and their values.
type database struct {
	// now is the start of the current command, in Unix milliseconds. No key expires during a command.
	now int64
	// values maps each key to a string, hash, set, *sortedSet or *stream.
	values map[string]any
	// deadlines maps each key with a TTL to its expiry time, and byDeadline sorts the same keys by
	// that time.
	deadlines  map[string]int64
	byDeadline *btree.BTreeG[deadline]
	// changed lists the streams whose blocked readers must be retried.
	changed []string
	// streams indexes the values that are streams.
	streams map[string]*stream
	// idempotencyBytes is the memory of the idempotency keys, by the Redis key prefix of their stream.
	idempotencyBytes map[string]int64
	// usedBytes is the sum of sizeOfKey over all keys.
	usedBytes int64
}

// deadline is the last millisecond in which a key exists.
type deadline struct {
	at  int64
	key string
}

func newDatabase() *database {
	return &database{
		values: map[string]any{}, streams: map[string]*stream{}, deadlines: map[string]int64{}, idempotencyBytes: map[string]int64{},
		byDeadline: newTree(func(a, b deadline) bool { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.key, b.key)) < 0 }),
	}
}

// newTree returns a B-tree that relies on the server's mutex.
func newTree[T any](less func(a, b T) bool) *btree.BTreeG[T] {
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// advanceClock reads the clock, and deletes the keys that have expired.
func (d *database) advanceClock() {
	d.now = time.Now().UnixMilli()
	for {
		first, ok := d.byDeadline.Min()
		if !ok || first.at >= d.now {
			return
		}
		d.delete(first.key)
	}
}

// delete deletes a key, and reports whether it existed.
func (d *database) delete(key string) bool {
	value, found := d.values[key]
	if _, ok := value.(*stream); ok {
		d.markChanged(key)
	}
	d.persist(key)
	d.put(key, nil)
	return found
}

func (d *database) expireAt(key string, at int64) {
	d.persist(key)
	d.deadlines[key] = at
	d.byDeadline.Set(deadline{at, key})
}

// persist removes the deadline of a key, and reports whether it had one.
func (d *database) persist(key string) bool {
	at, found := d.deadlines[key]
	if found {
		delete(d.deadlines, key)
		d.byDeadline.Delete(deadline{at, key})
	}
	return found
}

func (d *database) markChanged(key string) {
	if len(d.changed) == 0 || d.changed[len(d.changed)-1] != key {
		d.changed = append(d.changed, key)
	}
}

func (d *database) takeChanged() []string {
	changed := d.changed
	d.changed = nil
	return changed
}

// lookup checks that all arguments were parsed successfully, and returns the key's value, or the
// zero value if the key does not exist. It returns errWrongType if the value is not a T.
func lookup[T any](c *client, a *arguments, key string) (T, error) {
	value, found := c.server.db.values[key]
	typed, ok := value.(T)
	if err := a.end(); err != nil {
		return typed, err
	}
	if found && !ok {
		return typed, errWrongType
	}
	return typed, nil
}

func dbSize(c *client, a *arguments) (any, error) { return len(c.server.db.values), a.end() }

func del(c *client, a *arguments) (any, error) {
	deleted := 0
	for _, key := range a.rest() {
		deleted += boolReply(c.server.db.delete(key))
	}
	return deleted, a.end()
}

func exists(c *client, a *arguments) (any, error) {
	found := 0
	for _, key := range a.rest() {
		found += boolReply(c.server.db.values[key] != nil)
	}
	return found, a.end()
}

func flushAll(c *client, a *arguments) (any, error) {
	if err := a.end(); err != nil {
		return nil, err
	}
	for key := range c.server.db.values {
		c.server.db.delete(key)
	}
	return statusOK, nil
}

func keys(c *client, a *arguments) (any, error) {
	pattern := a.word()
	return c.server.db.matching(pattern, ""), a.end()
}

// scan returns all keys in one reply, which Redis permits because COUNT is only a hint.
func scan(c *client, a *arguments) (any, error) {
	a.integer() // the cursor
	pattern, kind := "*", ""
	for a.more() {
		switch a.keyword() {
		case "MATCH":
			pattern = a.word()
		case "TYPE":
			kind = a.word()
		case "COUNT":
			a.integer()
		default:
			a.fail(errSyntax)
		}
	}
	return []any{"0", c.server.db.matching(pattern, kind)}, a.end()
}

// matching returns the keys that match a pattern with *, ? and \. kind is a type, or "" for all.
func (d *database) matching(pattern, kind string) (found []string) {
	pattern = runePerByte(pattern)
	for key, value := range d.values {
		if (kind == "" || kind == typeOf(value)) && match.Match(runePerByte(key), pattern) {
			found = append(found, key)
		}
	}
	return found
}

// runePerByte turns each byte into a rune, because Redis matches bytes and package match matches runes.
func runePerByte(text string) string {
	if !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
		return text
	}
	runes := make([]rune, len(text))
	for i := range runes {
		runes[i] = rune(text[i])
	}
	return string(runes)
}

func keyType(c *client, a *arguments) (any, error) {
	key := a.word()
	return status(typeOf(c.server.db.values[key])), a.end()
}

func typeOf(value any) string {
	switch value.(type) {
	case string:
		return "string"
	case hash:
		return "hash"
	case set:
		return "set"
	case *sortedSet:
		return "zset"
	case *stream:
		return "stream"
	}
	return "none"
}

func persist(c *client, a *arguments) (any, error) {
	key := a.word()
	if err := a.end(); err != nil {
		return nil, err
	}
	return boolReply(c.server.db.persist(key)), nil
}

func pExpire(c *client, a *arguments) (any, error) {
	db, key, ms, onlyLater := c.server.db, a.word(), a.integer(), a.option("GT")
	onlyFirst := !onlyLater && a.option("NX")
	value, err := lookup[any](c, a, key)
	at, expires := db.deadlines[key]
	switch {
	case err != nil:
		return 0, err
	case value == nil:
		return 0, nil
	case onlyLater && (!expires || db.now+ms <= at):
		return 0, nil
	case onlyFirst && expires:
		return 0, nil
	case ms <= 0:
		db.delete(key)
	default:
		db.expireAt(key, db.now+ms)
	}
	return 1, nil
}

func pTTL(c *client, a *arguments) (any, error) {
	db, key := c.server.db, a.word()
	value, err := lookup[any](c, a, key)
	if err != nil {
		return -2, err
	}
	if value == nil {
		return -2, nil
	}
	if at, expires := db.deadlines[key]; expires {
		return at - db.now, nil
	}
	return -1, nil
}

func rename(c *client, a *arguments) (any, error) {
	db, from, to := c.server.db, a.word(), a.word()
	value, err := lookup[any](c, a, from)
	if err != nil {
		return nil, err
	}
	if value == nil {
		return nil, errNoKey
	}
	at, expires := db.deadlines[from]
	db.delete(from)
	db.delete(to)
	db.put(to, value)
	db.markChanged(to)
	if expires {
		db.expireAt(to, at)
	}
	return statusOK, nil
}

func get(c *client, a *arguments) (any, error) {
	key := a.word()
	_, err := lookup[string](c, a, key)
	return c.server.db.values[key], err
}

func mGet(c *client, a *arguments) (any, error) {
	names := a.rest()
	values := make([]any, len(names))
	for i, key := range names {
		if value, ok := c.server.db.values[key].(string); ok {
			values[i] = value
		}
	}
	return values, a.end()
}

func incr(c *client, a *arguments) (any, error) {
	db, key := c.server.db, a.word()
	value, err := lookup[string](c, a, key)
	if err != nil {
		return nil, err
	}
	if db.values[key] == nil {
		value = "0"
	}
	sum, err := increment(value, 1)
	if err != nil {
		return nil, err
	}
	db.put(key, strconv.FormatInt(sum, 10))
	return sum, nil
}

// increment adds to the integer in a string.
func increment(value string, by int64) (int64, error) {
	n, err := parseInteger(value)
	if err != nil {
		return 0, err
	}
	if by > 0 && n > math.MaxInt64-by || by < 0 && n < math.MinInt64-by {
		return 0, errNotInteger
	}
	return n + by, nil
}

// setOptions are the options of SET.
type setOptions struct {
	ifMissing bool
	// lifetime is in milliseconds, 0 for none.
	lifetime int64
}

func (a *arguments) setOptions() (o setOptions) {
	for a.more() {
		switch a.keyword() {
		case "NX":
			o.ifMissing = true
		case "PX":
			o.lifetime = a.lifetime()
		case "EX":
			o.lifetime = a.lifetime() * 1000
		default:
			a.fail(errSyntax)
		}
	}
	return o
}

func (a *arguments) lifetime() int64 {
	n := a.integer()
	if n <= 0 {
		a.fail(errorReply("ERR invalid expire time in 'set' command"))
	}
	return n
}

func setString(c *client, a *arguments) (any, error) {
	db, key, value, o := c.server.db, a.word(), a.word(), a.setOptions()
	old, err := lookup[any](c, a, key)
	if err != nil {
		return nil, err
	}
	if o.ifMissing && old != nil {
		return nil, nil
	}
	db.delete(key)
	db.put(key, value)
	if o.lifetime > 0 {
		db.expireAt(key, db.now+o.lifetime)
	}
	return statusOK, nil
}
