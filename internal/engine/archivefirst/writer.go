package archivefirst

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Config describes the stream to which a [Writer] appends. All fields are required.
type Config struct {
	Directory *Directory
	Horizon   *Horizon
	Log       *redislog.Log
	Archive   archive.Archive
	// Sync must make the stream ready, with no unarchived record in Redis and with the archive's watermark published.
	Sync func(context.Context) error
	// NoteArchiving is the method of recovery.Recoverer with that name.
	NoteArchiving func(ctx context.Context, in redislog.State, batch []evtlog.Record) error
	// OnStored is called with the records of each flush, the watermark before them, and the time that the archive took.
	// It must not block, or keep the records.
	OnStored func(prev evtid.ID, records []evtlog.Record, took time.Duration)
}

// Writer is a [redislog.Writer] whose appends go to the archive first. Its other commands, such as announcements, still
// use the connection to Redis. Receive all replies to a flush before starting the next one.
//
// The reply to an append that the archive did not store is an [*evtlog.RejectedError] or an [*evtlog.UncertainError].
type Writer struct {
	*redislog.Writer
	committer committer
	// ctx ends when the Writer is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// hasCommands is true if the flush contains commands for the connection.
	hasCommands bool
	// appends belong to the current flush, and received counts those whose reply has been returned.
	appends  []pendingAppend
	received int
}

// pendingAppend is one append of a flush, with its reply.
type pendingAppend struct {
	// record is the only record of a plain append, or the last record of an atomic append.
	record evtlog.Record
	// request is nil for a plain append.
	request      *redislog.AtomicRequest
	verification redislog.Verification

	reply redislog.AtomicReply
	err   error
}

// NewWriter connects to Redis. A stream must have only one Writer that appends at a time.
func NewWriter(ctx context.Context, cfg Config) (*Writer, error) {
	conn, err := cfg.Log.NewWriter(ctx)
	if err != nil {
		return nil, err
	}
	w := &Writer{Writer: conn, committer: newCommitter(cfg)}
	w.ctx, w.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return w, nil
}

// Append adds a record to the flush. The fields must not change until the reply has been received.
func (w *Writer) Append(id evtid.ID, fields []evtlog.Field) {
	w.appends = append(w.appends, pendingAppend{record: evtlog.Record{ID: id, Fields: fields}})
}

// AppendAtomic adds one attempt of an atomic append to the flush.
func (w *Writer) AppendAtomic(a *redislog.AtomicRequest, v redislog.Verification, _ evtid.ID) {
	w.appends = append(w.appends, pendingAppend{record: a.Records[len(a.Records)-1], request: a, verification: v})
}

// Publish adds an announcement to the flush.
func (w *Writer) Publish(payload []byte) {
	w.hasCommands = true
	w.Writer.Publish(payload)
}

// Time adds a TIME command to the flush.
func (w *Writer) Time() {
	w.hasCommands = true
	w.Writer.Time()
}

// Flush commits the appends, and then sends the other commands, whose timeout therefore excludes a slow sync. Only the
// connection's errors are returned here.
func (w *Writer) Flush() error {
	if len(w.appends) > 0 {
		w.committer.commit(w.ctx, w.appends)
	}
	if !w.hasCommands {
		return nil
	}
	w.hasCommands = false
	return w.Writer.Flush()
}

// ReceiveAppend returns the reply to the next append, which must be a plain one.
func (w *Writer) ReceiveAppend(evtid.ID) error { return w.receive().err }

// ReceiveAtomic returns the reply to the next append, which must be an atomic one.
func (w *Writer) ReceiveAtomic(*redislog.AtomicRequest) (redislog.AtomicReply, error) {
	next := w.receive()
	return next.reply, next.err
}

func (w *Writer) receive() pendingAppend {
	next := w.appends[w.received]
	w.received++
	if w.received == len(w.appends) {
		clear(w.appends)
		w.appends = w.appends[:0]
		w.received = 0
	}
	return next
}

// Epoch returns a value that matches no epoch, because a flush can be stored in any epoch. If the publisher loses a
// reply, it therefore takes only the watermark as proof, and never a record's absence from Redis.
func (w *Writer) Epoch() string { return "any" }

// Probe returns an [*evtlog.RejectedError] if the archive would refuse an append now. It writes nothing.
func (w *Writer) Probe() error {
	if err := w.committer.Directory.probe(w.ctx); err != nil {
		return &evtlog.RejectedError{Stream: w.committer.stream, Err: err}
	}
	return nil
}

// Close closes the connection, and ends a running Flush unless that Flush is already writing to the archive. It may be
// called twice, and by any goroutine.
func (w *Writer) Close() error {
	w.cancel()
	return w.Writer.Close()
}
