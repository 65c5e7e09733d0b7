package redislog

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// An atomic append writes several records or none, and can have preconditions. It runs in
// scripts/atomic.lua. Consecutive atomic appends share one script call, because the call itself
// costs as much as several appends.
//
// On an archived stream, a call writes only in the epoch that its connection has last seen. If the
// reply is lost, the caller therefore knows in which epoch to look for the records.

var (
	atomicSource = source("atomic")
	atomicHash   = redis.NewScript(-1, atomicSource).Hash()
	fenceScript  = script("fence")
)

// maxCallRecords limits the records in a shared script call, so that it blocks Redis for only a few
// milliseconds.
const maxCallRecords = 128

// Outcome is the result of an [AtomicRequest]. Only Written and Partial have changed the stream.
type Outcome string

const (
	// Written means that all records were appended.
	Written Outcome = "WRITTEN"
	// Duplicate means that the idempotency key was already used, by the append [AtomicReply.ID].
	Duplicate Outcome = "DUPLICATE"
	// Mismatch means that the idempotency key was already used for different records.
	Mismatch Outcome = "MISMATCH"
	// Recovering means that the stream is not ready, or that the append needs idempotency keys that are
	// not restored yet. Wait for the recovery, and send the append again.
	Recovering Outcome = "RECOVERING"
	// Partial means that the append has failed, and that the script could not remove its records.
	Partial Outcome = "PARTIAL"
	// Conflict means that IfLast did not match. The actual last ID is [AtomicReply.ID].
	Conflict Outcome = "CONFLICT"
	// NewTombstones means that [AtomicRequest.IfTombstones] did not match.
	NewTombstones Outcome = "TOMBSTONES"
	// Verify means that the last record may be only in the archive. Read it, and send the append
	// again with a [Verification].
	Verify Outcome = "VERIFY"
	// Behind means that the key index was incomplete, the script was not loaded, or the connection did
	// not know the current epoch. Send the append again.
	Behind Outcome = "BEHIND"
	// Moving means that the stream is moving to another server. Send the append again after a delay.
	Moving Outcome = "TRYAGAIN"
)

// AtomicRequest describes an atomic append.
type AtomicRequest struct {
	evtlog.Precondition
	// Key is the record key to which the precondition applies, or "" for the whole stream.
	Key string
	// ReadThrough, if not zero, is a watermark up to which the caller has just read the archive, without finding a
	// record of Key after IfLast. It can avoid the outcome [Verify], which would make the caller search the archive
	// again. The script uses it only if [AtomicRequest.HasVerifiedLast] is true.
	ReadThrough evtid.ID
	// IfTombstones, if not nil, must equal [State.Tombstones]. It requires IfLast.
	IfTombstones *evtid.ID
	// Window is how long the idempotency key is remembered.
	Window time.Duration
	// Tag is set if the append has an idempotency key.
	Tag wire.IdempotencyTag
	// Rest contains the later records of a request that is appended in parts. The digest in Tag
	// covers them too.
	Rest []evtlog.Record
	// Records are the records to append, with the IDs of the current attempt.
	Records []evtlog.Record
}

// AtomicReply is the reply to one attempt of an atomic append.
type AtomicReply struct {
	Outcome Outcome
	// Epoch is the epoch in which the preconditions were checked, or "" for a stream without an archive.
	Epoch string
	// ID is the last record of the original append after Duplicate and Mismatch, and the actual last
	// record after Conflict.
	ID evtid.ID
	// Verification is set after Verify. The caller must fill in its field Last.
	Verification Verification
}

// Verification tells the script the newest record of a key, which Redis may no longer store. It is
// valid only in the epoch and on the connection of the reply that asked for it, because Redis may
// otherwise have lost records in the meantime. The zero value is never valid.
type Verification struct {
	// Last is the newest record of the key in the whole log, read after the reply.
	Last evtlog.Record

	// through is the end of the stream at the time of the reply, as a padded entry ID.
	through string
	epoch   string
	writer  *Writer
}

// VerificationThrough returns a request to search the log up to a watermark. It is for a writer that checks IfLast
// against the archive, so it belongs to no epoch or connection, and the script never accepts it.
func VerificationThrough(watermark evtid.ID) Verification {
	return Verification{through: paddedEntryID(watermark)}
}

// Through returns the ID up to which the search for Last covers the log, or the zero ID if there was no search.
func (v Verification) Through() evtid.ID {
	if v.through == "" {
		return evtid.ID{}
	}
	through, _ := idAtOrBelow(v.through) // zero after an error, so the whole log is searched
	return through
}

func (v Verification) isValid(on *Writer, epoch string) bool {
	return v.writer == on && v.epoch == epoch
}

// Since returns the ID up to which an earlier verification has searched the log, or the zero ID if
// the earlier verification is no longer valid.
func (v Verification) Since(earlier Verification) evtid.ID {
	if !earlier.isValid(v.writer, v.epoch) {
		return evtid.ID{}
	}
	return earlier.Through()
}

// sentCall describes a script call whose replies have not all been read.
type sentCall struct {
	appends int
	epoch   string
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
	// window applies to all idempotency keys in that call. It is zero if the call has none yet.
	window time.Duration
	// sent contains the calls whose replies are outstanding, oldest first.
	sent []sentCall
	// replies are the unread parts of the reply to the call current.
	current sentCall
	replies []string
	// rejection is set if the server has rejected that call as a whole.
	rejection error
	// loaded is true if the script is in the server's cache, so that EVALSHA can be used.
	loaded bool
}

// AppendAtomic buffers one attempt of an atomic append. newestAtConnect is the newest ID that was
// known when the connection was opened. Unless the stream has an epoch, the script assumes that
// the server may have lost records up to that ID.
func (w *Writer) AppendAtomic(a *AtomicRequest, v Verification, newestAtConnect evtid.ID) {
	c, stream := &w.atomic, w.log.stream
	if !c.canAdd(a) {
		w.endAtomic()
	}
	if c.appends == 0 {
		w.forgetDoubtfulEpoch()
		c.keys.add(stream.Key(), IndexKey(stream), LastIDsKey(stream), TrimMarkKey(stream), UndoKey(stream), EpochKey(stream), FenceKey(stream, w.token))
		c.args.add(w.epoch, paddedEntryID(newestAtConnect))
	}
	if a.IfLast != nil {
		c.args.add(a.conditionKeyword(), a.Key, w.condition(a, v))
	}
	if a.IdempotencyKey == "" {
		c.args.add("")
	} else {
		c.window = a.Window
		c.keys.add(IdempotencyKey(stream, a.Tag.Hash))
		c.args.add(a.FirstAppend().String())
	}
	c.args.add(strconv.Itoa(len(a.Records)))
	for _, r := range a.Records {
		n := 3 + 2*len(r.Fields)
		c.args.add(r.Key(), paddedEntryID(r.ID), strconv.Itoa(n))
		c.args = encoded{appendEntry(c.args.bytes, r.ID, r.Fields), c.args.words + n}
	}
	c.appends++
	c.records += len(a.Records)
}

// canAdd reports whether an append fits into the call that is being assembled.
func (c *atomicCalls) canAdd(a *AtomicRequest) bool {
	if a.IdempotencyKey != "" && c.window != 0 && a.Window != c.window {
		return false
	}
	return c.records+len(a.Records) <= maxCallRecords
}

// HasVerifiedLast reports whether IfLast is certainly the key's last record up to ReadThrough. An archived
// record may have been erased since the caller's read, unless IfTombstones rules that out.
func (a *AtomicRequest) HasVerifiedLast() bool {
	if a.ReadThrough.IsZero() || a.ReadThrough.Less(*a.IfLast) {
		return false
	}
	return a.IfLast.IsZero() || a.IfTombstones != nil
}

// conditionKeyword returns the argument of atomic.lua that announces IfLast.
func (a *AtomicRequest) conditionKeyword() string {
	if a.IfTombstones == nil {
		return "IF"
	}
	return "IF" + positionOf(*a.IfTombstones)
}

// condition returns the argument of atomic.lua for IfLast.
func (w *Writer) condition(a *AtomicRequest, v Verification) string {
	expected := paddedEntryID(*a.IfLast)
	switch {
	case v.isValid(w, w.epoch):
		return expected + v.through + paddedEntryID(v.Last.ID)
	case a.HasVerifiedLast():
		return expected + paddedEntryID(a.ReadThrough) + expected
	}
	return expected
}

// endAtomic completes the script call that is being assembled, if any.
func (w *Writer) endAtomic() {
	c := &w.atomic
	if c.appends == 0 {
		return
	}
	name, script := "EVAL", atomicSource
	if c.loaded {
		name, script = "EVALSHA", atomicHash
	}
	w.conn.SendEncoded(func(out []byte) []byte {
		head := encoded{bytes: appendLength(out, '*', 5+c.keys.words+c.args.words)}
		head.add(name, script, strconv.Itoa(c.keys.words))
		head.bytes = append(head.bytes, c.keys.bytes...)
		head.add(w.log.Epoch().requirement(), strconv.FormatInt(millis(c.window), 10))
		return append(head.bytes, c.args.bytes...)
	})
	c.window = 0
	c.sent = append(c.sent, sentCall{c.appends, w.epoch})
	c.loaded = true
	c.keys = encoded{bytes: c.keys.bytes[:0]}
	c.args = encoded{bytes: c.args.bytes[:0]}
	if cap(c.args.bytes) > maxIdleArgs {
		c.args.bytes = nil
	}
	c.appends, c.records = 0, 0
}

// ReceiveAtomic reads the next reply, which must belong to the AppendAtomic call for a. It returns
// the same errors as [Writer.ReceiveAppend].
func (w *Writer) ReceiveAtomic(a *AtomicRequest) (AtomicReply, error) {
	text, err := w.nextAtomicReply()
	if err != nil {
		return AtomicReply{}, err
	}
	word, detail, _ := strings.Cut(text, " ")
	reply := AtomicReply{Outcome: Outcome(word), Epoch: w.atomic.current.epoch}
	switch reply.Outcome {
	case Written, Behind, Moving, Partial, Recovering, NewTombstones:
	case Duplicate:
		var first FirstAppend
		first, err = parseFirstAppend(detail)
		reply.Outcome, reply.ID = first.OutcomeOf(a), first.ID
	case Verify:
		reply.Verification = Verification{through: detail, epoch: reply.Epoch, writer: w}
	case Conflict:
		reply.ID, err = idAtOrBelow(detail)
	default:
		err = w.conn.Rejected(redis.Error(text))
	}
	return reply, err
}

func (w *Writer) nextAtomicReply() (reply string, err error) {
	c := &w.atomic
	if len(c.replies) == 0 {
		c.current, c.sent = c.sent[0], c.sent[1:]
		c.replies, c.rejection = w.receiveCall(c.current.appends)
		if c.rejection != nil {
			c.replies = make([]string, c.current.appends)
			w.epoch = "" // the epoch or the connection may have ended
		}
	}
	reply, c.replies = c.replies[0], c.replies[1:]
	switch {
	case c.rejection == nil:
	case isNoScript(c.rejection):
		c.loaded = false
		return string(Behind), nil
	case rejectedWith(c.rejection, string(Recovering)):
		return string(Recovering), nil
	case rejectedWith(c.rejection, string(Moving)):
		return string(Moving), nil
	case c.current.epoch != "" && isRedirection(c.rejection):
		// The other server has another epoch, so a lookup there could not prove what this reply does.
		return string(Moving), nil
	}
	return reply, c.rejection
}

// isRedirection reports whether the server has rejected a command that another server may accept.
func isRedirection(err error) bool {
	rejection, ok := errors.AsType[*ServerError](err)
	return ok && rejection.Redirected() && !errors.As(err, new(*ConnError))
}

// receiveCall reads the reply to a call of n appends. The script raises no error after its first
// write, so the known rejections prove that nothing was written. Any other error may come from the
// interpreter or from a proxy. It ends the connection, so that the writer looks up each append.
func (w *Writer) receiveCall(n int) ([]string, error) {
	replies, err := receiveAs(w.conn, redis.Strings)
	if len(replies) == 1 {
		if epoch, isOther := strings.CutPrefix(replies[0], "EPOCH "); isOther {
			w.setEpoch(epoch)
			return slices.Repeat([]string{string(Behind)}, n), nil
		}
	}
	if err == nil && len(replies) != n {
		return nil, w.conn.Fail(protocolError("the script did not reply to every append"))
	}
	if rejection, ok := errors.AsType[*ServerError](err); ok && !rejection.Known() {
		return nil, w.conn.Fail(protocolError("the script failed, possibly after a write: " + rejection.Message))
	}
	return replies, err
}

// Epoch returns the last epoch in which this connection found the stream ready, or "". An atomic
// append to an archived stream that was just buffered cannot be written in any other epoch.
func (w *Writer) Epoch() string { return w.epoch }

func (w *Writer) setEpoch(epoch string) { w.epoch, w.losses = epoch, w.conn.Losses() }

// forgetDoubtfulEpoch forgets the epoch if another connection has broken, which suggests that Redis
// has restarted. The next call then cannot write, so it is safe to retry even if it gets no reply.
func (w *Writer) forgetDoubtfulEpoch() {
	if w.epoch != "" && w.conn.Losses() != w.losses {
		w.epoch = ""
	}
}

// Token identifies the connection for [Writer.Fence].
func (w *Writer) Token() string { return w.token }

// Fence makes the atomic appends of an earlier connection fail if they arrive within an hour. Every
// earlier reply must have been read.
func (w *Writer) Fence(token string) error {
	_, err := w.conn.do(eval(fenceScript, []string{w.log.stream.Key(), FenceKey(w.log.stream, token)}))
	return err
}
