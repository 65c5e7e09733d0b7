package recovery

import (
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// WrongArchiveError reports that the stream in Redis was archived elsewhere, or that the archive is
// an outdated copy. Nothing was changed. Work resumes once the right archive is connected. If that
// archive is lost, see runtime.Admin.Reconcile.
type WrongArchiveError struct {
	Stream evtlog.StreamName
	// Watermark is the ID of the newest record in this archive, and Published is the ID of the
	// newest archived record according to Redis.
	Watermark, Published evtid.ID
	// OtherLog is true if the archive stores a different stream under the same name.
	OtherLog bool
	// Lacks, if not zero, is a record in Redis that the archive should contain but does not.
	Lacks evtid.ID
}

// Error implements error.
func (e *WrongArchiveError) Error() string {
	reason := "the stream is archived elsewhere, and this archive does not contain it"
	switch {
	case !e.Lacks.IsZero():
		return fmt.Sprintf("wrong archive for %s: the archive lacks record %s, which is in Redis, so it may belong to another deployment; "+
			"use the same archive as the stream's writer, or, if you already do, start that writer first", e.Stream, e.Lacks)
	case e.OtherLog:
		reason = "this archive belongs to another deployment with a stream of the same name, or Redis has revived a stream that was deleted"
	case e.Watermark.Less(e.Published):
		reason = fmt.Sprintf("the archive ends at %q, but records through %s were archived, so this archive is outdated or the stream is archived elsewhere", e.Watermark, e.Published)
	}
	return fmt.Sprintf("wrong archive for %s: %s; connect the correct archive, or run evtlog restore to continue with this archive", e.Stream, reason)
}

// Unwrap returns [evtlog.ErrUnreachable].
func (e *WrongArchiveError) Unwrap() error { return evtlog.ErrUnreachable }

func wrongArchive(stream evtlog.StreamName, s redislog.State, a archiveState) error {
	otherLog := isOtherArchive(s, a) && a.Settings.Archive != ""
	return &WrongArchiveError{Stream: stream, Watermark: a.watermark, Published: s.Published, OtherLog: otherLog}
}

// SettingsError reports that a writer's settings differ from those that are stored for the stream.
// Nothing was changed.
type SettingsError struct {
	Stream      evtlog.StreamName
	Stored, Own redislog.Settings
}

// Error implements error.
func (e *SettingsError) Error() string { return e.Unwrap().Error() }

// Unwrap returns an [*evtlog.ConfigError] that names the field.
func (e *SettingsError) Unwrap() error {
	field, own, stored := "IdempotencyWindow", e.Own.Window.String(), e.Stored.Window.String()
	adopt, flag := "use the stored window", "--idempotency-window"
	switch {
	case e.Own.Commit && !e.Stored.Commit:
		field, own, stored = "Durability", "commit", "batch"
		adopt, flag = "set Durability to runtime.Batch(k) (batch:N in a server) instead of the default", "--durability"
	case e.Stored.Commit && !e.Own.Commit:
		field, own, stored = "Durability", "batch", "commit"
		adopt, flag = "open the stream with its archive and the default durability", "--durability"
	}
	return &evtlog.ConfigError{Field: field, Value: own, Reason: fmt.Sprintf(
		"the stored setting of %s is %q, and all writers must agree; %s, or change the stored setting with evtlog stream configure %s %s %s or Admin.ChangeSettings",
		e.Stream, stored, adopt, e.Stream, flag, own)}
}

// IsMismatch reports whether err is a [*WrongArchiveError] or a [*SettingsError], which last until an
// operator corrects the configuration.
func IsMismatch(err error) bool {
	return errors.As(err, new(*WrongArchiveError)) || errors.As(err, new(*SettingsError))
}

// RequestError reports that a request to the archive has failed.
type RequestError struct {
	action string
	cause  error
}

// Error implements error.
func (e *RequestError) Error() string { return fmt.Sprintf("cannot %s: %v", e.action, e.cause) }

// Unwrap returns the cause.
func (e *RequestError) Unwrap() error { return e.cause }

var errNoPeer = errors.New("this process has no archive, and no other process has recovered the stream; start a process that writes the stream with its archive, or send a request for the stream to such a server")

// waitingFor explains why the stream is still not ready.
func waitingFor(cause error) error { return &supervise.BlockedRecoveryError{Fault: cause} }
