// Package notice defines the notifications with which a runtime reports operational events, such as
// a restarted component, lost records or a failed handler. Notices are not stored in any stream.
//
// The runtime logs every notice. To act on notices yourself, for example to raise an alert, set
// runtime.Config.Observer or call Runtime.Observe, and use a type switch.
//
// A component is one of the runtime's supervised background actors, such as a stream's archiver or
// a consumer.
package notice

import (
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Notice is an operational event reported by the runtime. The struct types in this package
// implement it, and are passed by value. Use a type switch to tell them apart.
type Notice interface{ notice() }

// Observer is a callback that receives notices. It runs on the goroutine of the reporting
// component, so it must return quickly, and it may be called concurrently.
//
// An Observer may read the runtime's health and counters. It must start a goroutine for blocking
// calls such as Append, Close or Stop, which could otherwise deadlock by waiting for the component
// that is calling the Observer.
type Observer func(Notice)

// Emit calls o unless it is nil.
func (o Observer) Emit(n Notice) {
	if o != nil {
		o(n)
	}
}

// State is the lifecycle state of a runtime component, such as an archiver or a consumer.
type State uint8

// The values of State.
const (
	// Starting means that the component is not ready yet.
	Starting State = iota
	// Ready means that the component is working normally.
	Ready
	// Recovering means that the component is waiting for its stream's recovery, because Redis may
	// have lost data. The component's error wraps [evtlog.ErrRecovering], and names any fault that
	// blocks the recovery, such as an unavailable archive.
	Recovering
	// Degraded means that the component is running, but is affected by a fault such as a lost
	// connection.
	Degraded
	// Failed means that the component could not start, or panicked more often than its restart
	// limit allows. Errors from Redis or an archive never cause a running component to fail.
	Failed
	// Stopped means that the component was shut down on request.
	Stopped
)

// String returns the name of the state in lower case, such as "ready".
func (s State) String() string {
	names := [...]string{"starting", "ready", "recovering", "degraded", "failed", "stopped"}
	if int(s) < len(names) {
		return names[s]
	}
	return "state(" + strconv.Itoa(int(s)) + ")"
}

// MarshalText returns the same name as String, so that JSON encodes a State by name.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// StateChanged is reported each time a runtime component enters a different [State].
type StateChanged struct {
	// Component is the path in the supervision tree, such as
	// "stream/shop/orders/publisher" or "stream/shop/orders/group/mail/mail-1".
	Component string
	// State is the new state.
	State State
	// Err is the cause of a Recovering, Degraded or Failed state.
	Err error
}

// Restarted is reported when a supervisor restarts a component.
type Restarted struct {
	// Component is the path in the supervision tree, such as "stream/shop/orders/publisher".
	Component string
	// Reason is the error or panic that ended the component.
	Reason error
	// Restarts is the number of consecutive restarts. The count is reset after the component has
	// run for a while without failing.
	Restarts int
	// Delay is the backoff before the component starts again.
	Delay time.Duration
}

// Archived is reported after a batch of records has been copied from Redis and durably stored in
// the archive.
type Archived struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// After (exclusive) and To (inclusive) bound the IDs in the batch. To is the new watermark, the
	// ID of the newest archived record.
	After, To evtid.ID
	// Records is the number of records in the batch.
	Records int
	// Took is the time that archiving the batch took.
	Took time.Duration
}

// Trimmed is reported after evtlog has removed old records from a Redis stream. Records that were
// archived first remain readable.
type Trimmed struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Through is the highest ID that the trim was allowed to remove. It is set only for a trim by
	// ID.
	Through evtid.ID
	// Removed is the number of records that were removed from Redis.
	Removed int64
}

// Lost is reported when records have disappeared from Redis without being archived, and therefore
// can no longer be read or delivered.
type Lost struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the consumer group that missed the records, or "" if the loss affects all readers.
	Group string
	// After (exclusive) and To (inclusive) bound the IDs of the affected records.
	After, To evtid.ID
	// Uncertain is false if every record in the range is known to be lost. If it is true, read the
	// range to see which records remain. A report is uncertain in these cases:
	//
	//   - The process has no access to the archive, so it cannot distinguish lost records from
	//     records that were archived or trimmed since its last check.
	//   - Another Redis client trimmed the stream, and the archiver cannot tell whether the trim
	//     removed records that it had not read yet.
	//   - A group lost pending records, but may have finished other records in the same range.
	Uncertain bool
	// Reason is a human-readable description of the cause.
	Reason string
}

// RecoveryStarted is reported when this process begins to compare a stream in Redis with its archive,
// because Redis may have lost data. Until the recovery ends, everything except plain appends waits.
type RecoveryStarted struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Reason says why the recovery is needed.
	Reason string
}

// Recovered is reported when this process has finished a recovery, and the stream is ready again.
type Recovered struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Diverged is true if Redis had lost the stream or archived records, and was rolled back to the
	// archive. Consumer groups then continue at their stored positions, which can cause redeliveries.
	// It is false after a harmless restart.
	Diverged bool
	// Watermark is the ID of the newest archived record.
	Watermark evtid.ID
	// Undone is the number of unarchived records of atomic appends that were rolled back.
	Undone int
	// Took is the time since [RecoveryStarted].
	Took time.Duration
}

// GroupRestored is reported when Redis has lost a consumer group or its latest position, and evtlog
// has restored the position from the archive. The group receives its unfinished records again, as
// well as all records after the restored position.
type GroupRestored struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// After is the restored position. Delivery resumes after this ID.
	After evtid.ID
	// Unfinished is the number of records up to After that will be redelivered, because they were
	// pending, were being retried, or had a dead letter that was lost.
	Unfinished int
	// Paused is true if the group was restored in the paused state.
	Paused bool
}

// PositionsNotStored is reported when the latest positions of a stream's consumer groups may not
// have been saved to the archive. The positions are still in Redis, and the next process that runs
// with the archive saves them. If Redis loses its data before then, the groups are restored to
// older positions.
type PositionsNotStored struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the group that was changed by a process without access to the archive. It is "" if
	// saving failed during shutdown.
	Group string
	// Err is the reason why the positions were not saved.
	Err error
}

// GroupRepositioned is reported when a consumer group is moved back because its position was beyond
// the end of the stream, for example after the stream was deleted and recreated. The group would
// otherwise have skipped new records.
type GroupRepositioned struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// From is the old position, and To is the new position.
	From, To evtid.ID
}

// ForeignRecord is reported when evtlog skips a record that another Redis client wrote, because the
// record's entry ID cannot be represented as an [evtid.ID], or because the record is too large to
// archive (see [evtlog.CheckSize]). To preserve the record, save Fields.
type ForeignRecord struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the consumer group that skipped the record, or "" if the archiver skipped it. A
	// record that the archiver skipped is deleted when the stream is trimmed. In an adopted stream
	// (an existing Redis stream opened by its Redis key), trimming stops at the record instead.
	Group string
	// Entry is the record's Redis entry ID, such as "1526919030474-55".
	Entry string
	// Fields contains the record's fields.
	Fields []evtlog.Field
}

// SecondWriter is reported the first time that a process detects another process appending to the
// same stream. Multiple writers are supported, and an append that loses a race is retried with a
// new ID. You need to act only if the stream is meant to have a single writer.
type SecondWriter struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Top is the newest ID in the stream. Top.Node() identifies the writer that generated the ID.
	Top evtid.ID
}

// Drained is reported when a consumer has redelivered all the records that were pending under its
// name when it started. These are the records that an earlier consumer with the same name received
// but did not acknowledge.
type Drained struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// Member is the consumer's name.
	Member string
	// Records is the number of records that were pending.
	Records int
}

// Reclaimed is reported when a consumer claims unacknowledged records from consumers in its group
// that have stopped responding.
type Reclaimed struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// Member is the name of the consumer that claimed the records.
	Member string
	// Records is the number of records that were claimed.
	Records int
}

// HandlerFailed is reported when a handler returned an error or panicked.
type HandlerFailed struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// ID is the ID of the record that the handler was processing.
	ID evtid.ID
	// Attempts is the number of deliveries so far, including the failed one.
	Attempts int
	// Panicked is true if the handler panicked.
	Panicked bool
	// Err is the error that the handler returned, or an error that contains the panic value.
	Err error
}

// DeadLettered is reported when a consumer group gives up on a record and moves it to the
// dead-letter stream.
type DeadLettered struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// ID is the record's ID. It is zero if another Redis client wrote the record with an entry ID
	// that cannot be represented as an [evtid.ID].
	ID evtid.ID
	// Entry is the record's Redis entry ID. It is always set.
	Entry string
	// Attempts is the number of times that the record was delivered.
	Attempts int
	// Reason describes why the group gave up.
	Reason string
}

// GroupStartedAtEnd is reported when a consumer configured with [evtlog.FromNew] creates its group
// in a stream that already contains records. This is normal the first time that the group runs. If
// the group existed before, Redis has lost its position and the group has skipped its backlog; seek
// the group back to process the skipped records.
type GroupStartedAtEnd struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// After is the ID of the newest record that the group skips.
	After evtid.ID
}

// GroupRecreated is reported when evtlog finds that a consumer group has been deleted, and creates
// the group again.
type GroupRecreated struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// Group is the name of the consumer group.
	Group string
	// At is the new group's position. Delivery starts after this ID.
	At evtid.ID
}

// Unbranded is reported when a record's [evtlog.IDField] is missing or does not match its Redis
// entry ID, which indicates that another Redis client wrote the record. The record is still
// processed. Unbranded is not reported for an adopted stream (an existing Redis stream opened by
// its Redis key), where such records are normal.
type Unbranded struct {
	// Stream is the name of the affected stream.
	Stream evtlog.StreamName
	// ID is the ID that evtlog uses for the record, derived from the entry ID.
	ID evtid.ID
	// Stored is the value of the mismatched field, or "" if the field is missing.
	Stored string
}

// ServerWarning is reported when a Redis setting, such as the eviction policy, could cause data
// loss. It is reported again, with Cleared set, after the setting has been corrected. The runtime
// checks the settings at startup and once a minute.
type ServerWarning struct {
	// Warning names the setting, its effect, and how to correct it.
	Warning string
	// Cleared is true if the setting has been corrected.
	Cleared bool
}

func (RecoveryStarted) notice()    {}
func (Recovered) notice()          {}
func (GroupRestored) notice()      {}
func (PositionsNotStored) notice() {}
func (GroupRepositioned) notice()  {}
func (ForeignRecord) notice()      {}
func (ServerWarning) notice()      {}
func (SecondWriter) notice()       {}
func (StateChanged) notice()       {}
func (Restarted) notice()          {}
func (Archived) notice()           {}
func (Trimmed) notice()            {}
func (Lost) notice()               {}
func (Drained) notice()            {}
func (Reclaimed) notice()          {}
func (HandlerFailed) notice()      {}
func (DeadLettered) notice()       {}
func (GroupStartedAtEnd) notice()  {}
func (GroupRecreated) notice()     {}
func (Unbranded) notice()          {}
