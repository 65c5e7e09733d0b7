package redislog

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/producer"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// An atomic append writes several records or none, and can have preconditions. It runs in
// scripts/atomic.lua. Consecutive atomic appends share one script call, because the call itself
// costs as much as several appends.

var (
	atomicSource = source("keyindex", "server_id", "once", "atomic")
	atomicHash   = redis.NewScript(-1, atomicSource).Hash()
	fenceScript  = script("fence")
)

// maxCallRecords limits the records in a shared script call, so that it blocks Redis for only a few
// milliseconds.
const maxCallRecords = 128

// Outcome is the reply to an [Atomic]. Only Written and Partial have changed the stream.
type Outcome string

const (
	// Written means that all records were appended.
	Written Outcome = "WRITTEN"
	// Duplicate means that the idempotency key was already used, by the append [Atomic.First].
	Duplicate Outcome = "DUPLICATE"
	// Mismatch means that the idempotency key was already used for different records.
	Mismatch Outcome = "MISMATCH"
	// Unrestored means that Redis may have lost the idempotency key. Restore the keys, and send the append again.
	Unrestored Outcome = "UNRESTORED"
	// Partial means that the append has failed, and that the script could not remove its records.
	Partial Outcome = "PARTIAL"
	// Conflict means that IfLast did not match. The actual last ID is [Atomic.At].
	Conflict Outcome = "CONFLICT"
	// OutOfSequence means that an idempotent producer is not at the expected position. Its actual
	// state is [Atomic.Producer].
	OutOfSequence Outcome = "PRODUCER"
	// Verify means that the last record may be only in the archive. Read it, set [Atomic.Last], and
	// send the append again.
	Verify Outcome = "VERIFY"
	// Behind means that the key index was incomplete or the script was not loaded. Send the append
	// again.
	Behind Outcome = "BEHIND"
	// Moving means that the cluster is migrating the slot. Send the append again after a delay.
	Moving Outcome = "TRYAGAIN"
)

// Atomic holds the request of an atomic append, the reply to its latest attempt, and the state that
// is kept between attempts.
type Atomic struct {
	evtlog.Precondition
	// Key is the record key to which the precondition applies, or "" for the whole stream.
	Key string
	// Window is how long the idempotency key is remembered.
	Window time.Duration
	// Tag and Source are set if the append has an idempotency key.
	Tag    wire.IdempotencyTag
	Source KeySource
	// Part is set if the records come from an idempotent producer, and implies an idempotency key.
	Part *producer.Part
	// AnyRecords reports a reused idempotency key as Duplicate even if the records differ.
	AnyRecords bool
	// Rest contains the later records of a request that is appended in parts. The digest in Tag
	// covers them too.
	Rest []evtlog.Record
	// Records are the records to append, with the IDs of the current attempt.
	Records []evtlog.Record
	// Fenced contains the last ID of each earlier attempt whose reply was lost and whose records
	// were not found.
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
	// Since is set with the outcome Verify. If it is not zero, the log has already been searched up
	// to this ID. Provided that Last is archived, only newer records need to be read.
	Since evtid.ID

	// verifiedThrough is the end of the stream in the last Verify reply. It is valid only on the
	// connection verifiedOn, because a new connection may reach a server that has lost records.
	verifiedThrough string
	verifiedOn      *Writer
}

// maxIdleArgs is the capacity in bytes up to which a connection reuses its buffer for arguments. Each
// stream has its own connection, so larger buffers would add up.
const maxIdleArgs = 256 << 10

// atomicCalls is the state of the atomic appends of one connection.
type atomicCalls struct {
	// keys and args belong to the script call that is being assembled, and appends and records
	// count its contents.
	keys, args       encoded
	appends, records int
	// window and source apply to all idempotency keys in that call. They are zero if it has none
	// yet.
	window time.Duration
	source KeySource
	// sizes contains the number of appends in each call whose reply is outstanding.
	sizes []int
	// replies are the unread parts of the last reply.
	replies []string
	// rejection is set if the server has rejected that call as a whole.
	rejection error
	// loaded is true if the script is in the server's cache, so that EVALSHA can be used.
	loaded bool
}

// AppendAtomic buffers one attempt of an atomic append. newestAtConnect is the newest ID that was
// known when the connection was opened. The server may have lost records up to that ID, so the
// script does not trust their absence.
func (w *Writer) AppendAtomic(a *Atomic, newestAtConnect evtid.ID) {
	c, stream := &w.atomic, w.log.stream
	if !c.canAdd(a) {
		w.endAtomic()
	}
	if c.appends == 0 {
		c.keys.add(stream.Key(), IndexKey(stream), TrimMarkKey(stream), IdempotencyRestoredKey(stream), FenceKey(stream, w.token))
		c.args.add(paddedEntryID(newestAtConnect), w.token)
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
		c.keys.add(IdempotencyKey(stream, a.Tag.Hash))
		c.addFirstAppend(a)
	}
	if a.Part != nil {
		c.keys.add(ProducerKey(stream, a.Tag.Producer))
	}
	c.args.add(strconv.Itoa(len(a.Records)))
	for _, r := range a.Records {
		n := 3 + 2*len(r.Fields)
		c.args.add(r.Key(), strconv.Itoa(n))
		c.args = encoded{appendEntry(c.args.bytes, r.ID, r.Fields), c.args.words + n}
	}
	c.appends++
	c.records += len(a.Records)
	a.Outcome = Written // stays correct if the reply is lost and a lookup finds the records
}

// canAdd reports whether an append fits into the call that is being assembled.
func (c *atomicCalls) canAdd(a *Atomic) bool {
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
	value = append(value, a.Tag.Digest...)
	c.args = encoded{appendBulk(c.args.bytes, value), c.args.words + 1}
}

func (a *Atomic) condition(on *Writer) string {
	if a.verifiedOn != on {
		return paddedEntryID(*a.IfLast)
	}
	return paddedEntryID(*a.IfLast) + a.verifiedThrough + paddedEntryID(a.Last.ID)
}

// endAtomic completes the script call that is being assembled, if any.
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

// ReceiveAtomic reads the next reply, which must belong to the AppendAtomic call for a, and sets
// a.Outcome. It returns the same errors as [Writer.ReceiveAppend].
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
		if a.First.digest != a.Tag.Digest && !a.AnyRecords {
			a.Outcome = Mismatch
		}
	case Verify:
		a.Since = evtid.ID{}
		if a.verifiedOn == w {
			a.Since, err = idAtOrBelow(a.verifiedThrough)
		}
		a.Outcome = outcome
		a.verifiedThrough, a.verifiedOn = at, w
	case OutOfSequence:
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
	replies, err := receiveAs(w.conn, redis.Strings)
	if err == nil && len(replies) != n {
		return nil, w.conn.Fail(protocolError("the script did not reply to every append"))
	}
	if rejection, ok := errors.AsType[*ServerError](err); ok && !rejection.Known() {
		return nil, w.conn.Fail(protocolError("the script failed, possibly after a write: " + rejection.Message))
	}
	return replies, err
}

// Token identifies the connection for [Writer.Fence].
func (w *Writer) Token() string { return w.token }

// Fence makes the atomic appends of an earlier connection fail if they arrive within an hour. Every
// earlier reply must have been read.
func (w *Writer) Fence(token string) error {
	_, err := w.conn.do(eval(fenceScript, []string{w.log.stream.Key(), FenceKey(w.log.stream, token)}))
	return err
}
