package redislog

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/producer"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// Atomic appends that follow each other in a flush share one call of scripts/atomic.lua, because
// a call costs as much as several appends.

var (
	atomicSource = source("keyindex", "server_id", "once", "atomic")
	atomicHash   = redis.NewScript(-1, atomicSource).Hash()
	voidScript   = script("void")
)

// maxCallRecords limits a call of several appends, so that it takes a few milliseconds.
const maxCallRecords = 128

// Outcome is the reply to an [Atomic]. Only Written and Partial have changed the stream.
type Outcome string

const (
	// Written means that the stream has all records.
	Written Outcome = "WRITTEN"
	// Duplicate means that the idempotency key is known, from the append First.
	Duplicate Outcome = "DUPLICATE"
	// Mismatch is Duplicate if the first append had other records.
	Mismatch Outcome = "MISMATCH"
	// Unrestored means that Redis may have lost the idempotency key. Restore the keys, and send the append again.
	Unrestored Outcome = "UNRESTORED"
	// Partial means that the append has failed, and that the script could not remove its records.
	Partial Outcome = "PARTIAL"
	// Conflict means that the last id is At instead of IfLast.
	Conflict Outcome = "CONFLICT"
	// OutOfTurn means that the state of the producer is Producer, not the expected one.
	OutOfTurn Outcome = "PRODUCER"
	// Verify means that Redis alone cannot decide. Set Last, and send the append again.
	Verify Outcome = "VERIFY"
	// Behind means that the index or the script was not ready. Send the append again.
	Behind Outcome = "BEHIND"
	// Moving means that a cluster is moving the slot. Send the append again after a pause.
	Moving Outcome = "TRYAGAIN"
)

// Atomic is an append of all records or none, through all its attempts.
type Atomic struct {
	evtlog.Precondition
	// Key is the scope of the guard, "" for the stream. Window is how long its idempotency key is kept.
	Key    string
	Window time.Duration
	// Once and Source are set if the guard has an idempotency key.
	Once   wire.IdempotencyTag
	Source KeySource
	// Part is set if an idempotent producer sends the records. The guard then has its idempotency key.
	Part *producer.Part
	// AnyRecords makes a known idempotency key a Duplicate, and never a Mismatch.
	AnyRecords bool
	// Rest has the later records of a request that is appended in parts. The digest of Once includes them.
	Rest []evtlog.Record
	// Records have the ids of the current attempt.
	Records []evtlog.Record
	// Fenced has the last id of each attempt whose reply was lost, and which the log did not have then.
	Fenced []evtid.ID

	// Outcome, At, First and Producer are set by [Writer.ReceiveAtomic].
	Outcome  Outcome
	At       evtid.ID
	First    FirstAppend
	Producer producer.State
	// Connection is the token of the connection that got the outcome Unrestored.
	Connection string
	// Last is the newest record of Key in the whole log, read after the outcome Verify.
	Last evtlog.Record
	// Since is set with the outcome Verify. Unless it is zero, an archived Last is still right for the log up to
	// this id, so only newer records have to be read.
	Since evtid.ID

	// verified is the position of that reply. It counts only on the connection verifiedOn: another
	// one may lead to a server that has lost records.
	verified   string
	verifiedOn *Writer
}

// maxIdleArgs is the capacity in bytes up to which a connection reuses its buffer for arguments. Each
// stream has its own connection, so larger buffers would add up.
const maxIdleArgs = 256 << 10

// atomicCalls is the state of the atomic appends of one connection.
type atomicCalls struct {
	// keys and args are those of the call that is not complete yet, with so many appends and records.
	keys, args       encoded
	appends, records int
	// window and source are those of all idempotency keys of that call. They are zero while it has no such key.
	window time.Duration
	source KeySource
	// sizes has the number of appends of each call without a reply.
	sizes []int
	// replies are the unread parts of the last reply.
	replies []string
	// rejection is set if the server has rejected that call as a whole.
	rejection error
	// loaded is true if the server has the script.
	loaded bool
}

// AppendAtomic encodes an attempt. newestAtConnect is the newest id that was known when the connection was
// made: the server may lack records up to there.
func (w *Writer) AppendAtomic(a *Atomic, newestAtConnect evtid.ID) {
	c, stream := &w.atomic, w.log.stream
	if !c.takes(a) {
		w.endAtomic()
	}
	if c.appends == 0 {
		c.keys.add(stream.Key(), stream.KeyIndex(), stream.Trimmed(), stream.OnceRestored(), stream.Fence(w.token))
		c.args.add(position(newestAtConnect), w.token)
	}
	if a.IfLast != nil {
		c.args.add("IF", a.Key, a.condition(w))
	}
	if a.Part != nil {
		c.args.add("STEP", a.producerStep())
	}
	if a.IdempotencyKey == "" {
		c.args.add("")
	} else {
		c.window, c.source = a.Window, a.Source
		c.keys.add(stream.Once(a.Once.Hash))
		c.addFirstAppend(a)
	}
	if a.Part != nil {
		c.keys.add(stream.Producer(a.Once.Producer))
	}
	c.args.add(strconv.Itoa(len(a.Records)))
	for _, r := range a.Records {
		n := 3 + 2*len(r.Fields)
		c.args.add(r.Key(), strconv.Itoa(n))
		c.args = encoded{appendEntry(c.args.bytes, r.ID, r.Fields), c.args.words + n}
	}
	c.appends++
	c.records += len(a.Records)
	a.Outcome = Written // also if the reply is lost, and a lookup finds the records
}

// takes reports whether an attempt can join the call that is not complete yet.
func (c *atomicCalls) takes(a *Atomic) bool {
	if a.IdempotencyKey != "" && c.window != 0 && (a.Window != c.window || a.Source != c.source) {
		return false
	}
	return c.records+len(a.Records) <= maxCallRecords
}

// addFirstAppend adds the value of an idempotency key, in the form that parseFirstAppend reads.
func (c *atomicCalls) addFirstAppend(a *Atomic) {
	var buf [64]byte
	value := a.Records[len(a.Records)-1].ID.AppendEntry(buf[:0])
	value = append(value, ' ')
	value = append(value, a.Once.Digest...)
	c.args = encoded{appendBulk(c.args.bytes, value), c.args.words + 1}
}

func (a *Atomic) condition(on *Writer) string {
	if a.verifiedOn != on {
		return position(*a.IfLast)
	}
	return position(*a.IfLast) + a.verified + position(a.Last.ID)
}

// endAtomic encodes the call of the gathered appends, if there are any.
func (w *Writer) endAtomic() {
	c := &w.atomic
	if c.appends == 0 {
		return
	}
	c.args.add(strconv.FormatInt(millis(c.window), 10), string(c.source))
	c.window, c.source = 0, NoKeySource
	name, script := "EVAL", atomicSource
	if c.loaded {
		name, script = "EVALSHA", atomicHash
	}
	w.conn.SendEncoded(func(out []byte) []byte {
		head := encoded{bytes: appendLength(out, '*', 3+c.keys.words+c.args.words)}
		head.add(name, script, strconv.Itoa(c.keys.words))
		return append(append(head.bytes, c.keys.bytes...), c.args.bytes...)
	})
	c.sizes = append(c.sizes, c.appends)
	c.loaded = true
	c.keys = encoded{bytes: c.keys.bytes[:0]}
	c.args = encoded{bytes: c.args.bytes[:0]}
	if cap(c.args.bytes) > maxIdleArgs {
		c.args.bytes = nil
	}
	c.appends, c.records = 0, 0
}

// ReceiveAtomic reads the reply to the oldest outstanding command, an AppendAtomic of a, and sets
// its outcome. Errors are those of [Writer.ReceiveAppend].
func (w *Writer) ReceiveAtomic(a *Atomic) error {
	reply, err := w.nextAtomicReply()
	if err != nil {
		return err
	}
	word, at, _ := strings.Cut(reply, " ")
	switch outcome := Outcome(word); outcome {
	case Written, Behind, Moving, Partial:
		a.Outcome = outcome
	case Unrestored:
		a.Outcome = outcome
		a.Connection = w.token
	case Duplicate:
		a.Outcome = outcome
		a.First, err = parseFirstAppend(at)
		if a.First.digest != a.Once.Digest && !a.AnyRecords {
			a.Outcome = Mismatch
		}
	case Verify:
		a.Since = evtid.ID{}
		if a.verifiedOn == w {
			a.Since, err = idAtOrBelow(a.verified)
		}
		a.Outcome = outcome
		a.verified, a.verifiedOn = at, w
	case OutOfTurn:
		a.Outcome = outcome
		a.Producer, err = parseProducer(at)
	case Conflict:
		a.Outcome = outcome
		a.At, err = idAtOrBelow(at)
	default:
		err = w.conn.Rejected(redis.Error(reply))
	}
	return err
}

func (w *Writer) nextAtomicReply() (reply string, err error) {
	c := &w.atomic
	if len(c.replies) == 0 {
		n := c.sizes[0]
		c.sizes = c.sizes[1:]
		c.replies, c.rejection = w.receiveCall(n)
		if c.rejection != nil {
			c.replies = make([]string, n)
		}
	}
	reply, c.replies = c.replies[0], c.replies[1:]
	switch {
	case c.rejection == nil:
	case isNoScript(c.rejection):
		c.loaded = false
		return string(Behind), nil
	case rejectedWith(c.rejection, string(Moving)):
		return string(Moving), nil
	}
	return reply, c.rejection
}

// receiveCall reads the reply to a call of n appends. The script raises no error after its first
// write, so the known rejections prove that nothing was written. Any other error may come from the
// interpreter or from a proxy. It ends the connection, so that the writer looks up each append.
func (w *Writer) receiveCall(n int) ([]string, error) {
	replies, err := next(w.conn, redis.Strings)
	if err == nil && len(replies) != n {
		return nil, w.conn.Fail(protocolError("the script has not replied to each append"))
	}
	if rejection, ok := errors.AsType[*ServerError](err); ok && !rejection.Known() {
		return nil, w.conn.Fail(protocolError("the script has failed, perhaps after a write: " + rejection.Message))
	}
	return replies, err
}

// Token identifies the connection for [Writer.Fence].
func (w *Writer) Token() string { return w.token }

// Fence makes the atomic appends of an earlier connection fail if they arrive within an hour. Every
// earlier reply must have been read.
func (w *Writer) Fence(token string) error {
	_, err := w.conn.do(eval(voidScript, []string{w.log.stream.Key(), w.log.stream.Fence(token)}))
	return err
}

// On an archived stream, an idempotency key that Redis lacks is new only if this server has got the
// keys of the archive. scripts/once.lua describes the hash that says so.

var (
	onceCheckScript  = script("server_id", "once", "once_check")
	onceBeginScript  = script("server_id", "once", "once_begin")
	onceFinishScript = script("server_id", "once", "once_finish")
	onceAddScript    = script("once_add")
)

// KeySource says where the idempotency keys of a writer come from after a loss of Redis.
type KeySource string

const (
	// NoKeySource means that the stream is not known to have an archive.
	NoKeySource KeySource = ""
	// KeysFromArchive means that this process restores them.
	KeysFromArchive KeySource = "archive"
	// KeysFromPeer means that another process has the archive, and restores them.
	KeysFromPeer KeySource = "peer"
)

// restoredSuffix ends the value of a key that was read from the archive.
const restoredSuffix = " archived"

// FirstAppend is the first append with an idempotency key.
type FirstAppend struct {
	ID evtid.ID
	// digest is that of its records. restored is true if the key was read from the archive.
	digest   string
	restored bool
}

// parseFirstAppend parses the value of an idempotency key.
func parseFirstAppend(value string) (first FirstAppend, err error) {
	var entry string
	value, first.restored = strings.CutSuffix(value, restoredSuffix)
	entry, first.digest, _ = strings.Cut(value, " ")
	first.ID, err = idAtOrBelow(entry)
	return first, err
}

// WasArchived reports whether Redis has proof that the archive got the record of a first append.
// The published watermark is no proof: another program may have removed the record before that.
func (l *Log) WasArchived(ctx context.Context, first FirstAppend) (bool, error) {
	if first.restored {
		return true, nil
	}
	ids, err := l.archivedWith(ctx, first.ID)
	return slices.Contains(strings.Fields(ids), first.ID.String()), err
}

// archivedWith returns the ids that Publish has listed for the run that covers an id.
func (l *Log) archivedWith(ctx context.Context, id evtid.ID) (ids string, err error) {
	err = l.ask(ctx, "archived appends", command{"XRANGE", l.stream.OnceArchived(), id.Entry(), "+", "COUNT", 1}, func(reply any) error {
		var entry []any
		var body []string
		if entries, _ := reply.([]any); len(entries) == 0 {
			return nil
		}
		if err := scan(reply, &entry); err != nil {
			return err
		}
		err := scan(entry, nil, &body)
		ids = strings.Join(body, " ")
		return err
	})
	return ids, err
}

// idsWithOnce lists the records that have an idempotency key, for [Log.WasArchived].
func idsWithOnce(records []evtlog.Record) (list []byte) {
	for _, r := range records {
		if _, ok := wire.ParseIdempotencyTag(r); ok {
			list = append(r.ID.AppendTo(list), ' ')
		}
	}
	return list
}

// KeysRestored reports whether a writer with [KeysFromPeer] can use new idempotency keys.
func (l *Log) KeysRestored(ctx context.Context) (bool, error) {
	return query(ctx, l, "check idempotency keys", eval(onceCheckScript, []string{l.stream.OnceRestored()}), redis.Bool)
}

// KeysRestoredThrough returns the archive's watermark at the last restore of the keys, or the zero ID.
func (l *Log) KeysRestoredThrough(ctx context.Context) (evtid.ID, error) {
	values, err := query(ctx, l, "last restore of idempotency keys", command{"HMGET", l.stream.OnceRestored(), "through"}, redis.Strings)
	entry := strings.Join(values, "")
	if err != nil || entry == "" {
		return evtid.ID{}, err
	}
	return idAtOrBelow(entry)
}

// KeyRestore is one restore of the idempotency keys of a stream. One goroutine uses it. Several
// processes may restore at the same time.
type KeyRestore struct {
	// After is the id above which Redis may lack keys that have not expired.
	After evtid.ID

	log           *Log
	server, epoch string
	window        time.Duration
	// now is the time of Redis, whose clock makes the ids and expires the keys.
	now time.Time
	// keys and args are those of the next call of once_add.lua.
	keys      []string
	args      []any
	producers restoredProducers
}

// restoreStep is how many keys one call adds, so that it takes about two milliseconds.
const restoreStep = 500

// BeginKeyRestore returns nil if Redis has the idempotency keys of the archive for the last window.
// connection is [Atomic.Connection], or "". It identifies a server that does not report its id.
func (l *Log) BeginKeyRestore(ctx context.Context, connection string, window time.Duration) (*KeyRestore, error) {
	cmd := eval(onceBeginScript, []string{l.stream.OnceRestored(), l.stream.Archived()}, connection, millis(window), rand.Text())
	reply, err := query(ctx, l, "restore idempotency keys", cmd, redis.Values)
	if err != nil || len(reply) == 0 {
		return nil, err
	}
	r := &KeyRestore{log: l, window: window, producers: restoredProducers{}}
	var entry, published string
	if err := scan(reply, &r.server, &r.epoch, &entry, &published); err != nil {
		return nil, err
	}
	through, err := idAtOrBelow(entry)
	if err != nil {
		return nil, err
	}
	r.now, err = l.Time(ctx)
	if err != nil {
		return nil, err
	}
	expired, _ := evtid.Before(r.now.Add(-window)) // zero if that is before all ids
	r.After = evtid.Later(expired, evtid.Later(through, publishedOf(published)))
	return r, nil
}

// Add restores the idempotency key of an archived record and the state of its producer, if it has them.
// The records must come in their order.
func (r *KeyRestore) Add(ctx context.Context, record evtlog.Record) error {
	once, ok := wire.ParseIdempotencyTag(record)
	if !ok {
		return nil
	}
	age := max(0, r.now.Sub(record.ID.Time())) // an id can be ahead of the clock
	r.keys = append(r.keys, r.log.stream.Once(once.Hash))
	r.args = append(r.args, record.ID.Entry()+" "+once.Digest+restoredSuffix, millis(r.window-age))
	if once.Producer != "" {
		r.producers[r.log.stream.Producer(once.Producer)] = position(record.ID) + " " + once.Next
	}
	if len(r.keys) < restoreStep {
		return nil
	}
	return r.flush(ctx)
}

func (r *KeyRestore) flush(ctx context.Context) error {
	if len(r.keys) == 0 {
		return nil
	}
	err := r.log.ask(ctx, "restore idempotency keys", eval(onceAddScript, r.keys, r.args...), nil)
	r.keys, r.args = r.keys[:0], r.args[:0]
	if err != nil {
		return err
	}
	return r.producers.flush(ctx, r.log)
}

// Finish declares that Add has got all records above After, up to the archive's watermark w. It has
// no effect if Redis was lost again meanwhile: the next use of a key then asks for another restore.
func (r *KeyRestore) Finish(ctx context.Context, w evtid.ID) error {
	if err := r.flush(ctx); err != nil {
		return err
	}
	cmd := eval(onceFinishScript, []string{r.log.stream.OnceRestored()}, r.server, r.epoch, millis(r.window), positionOf(w))
	return r.log.ask(ctx, "restore idempotency keys", cmd, nil)
}

// producerLife is how long Redis keeps the state of a producer after its last append. The Durable
// Streams protocol recommends this time.
const producerLife = 7 * 24 * time.Hour

var producerAddScript = script("producer_add")

// Producer returns the state of the producer with a hash of [wire.ProducerHash]. Recent is not set.
func (l *Log) Producer(ctx context.Context, hash string) (producer.State, error) {
	values, err := query(ctx, l, "state of a producer", command{"MGET", l.stream.Producer(hash)}, redis.Strings)
	if err != nil {
		return producer.State{}, err
	}
	return parseProducer(strings.Join(values, ""))
}

// parseProducer parses the value of a producer's key. "" is an unknown producer.
func parseProducer(value string) (state producer.State, err error) {
	if value == "" {
		return state, nil
	}
	entry, text, _ := strings.Cut(value, " ")
	next, err := producer.ParsePosition(text)
	if err != nil {
		return state, protocolError(err.Error())
	}
	state.Next = &next
	state.Last, err = idAtOrBelow(entry)
	return state, err
}

// producerStep returns the word of atomic.lua that moves the state of a producer.
func (a *Atomic) producerStep() string {
	expected := ""
	if a.Part.Expected != nil {
		expected = a.Part.Expected.String()
	}
	return expected + " " + a.Once.Next + " " + strconv.FormatInt(millis(producerLife), 10)
}

// restoredProducers has the newest value of each producer's key that a restore has read and not yet sent.
type restoredProducers map[string]string

func (p restoredProducers) flush(ctx context.Context, l *Log) error {
	if len(p) == 0 {
		return nil
	}
	keys, args := []string{}, []any{millis(producerLife)}
	for key, value := range p {
		keys = append(keys, key)
		args = append(args, value)
	}
	clear(p)
	return l.ask(ctx, "restore producers", eval(producerAddScript, keys, args...), nil)
}
