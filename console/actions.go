package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/runtime"
)

// Values for [Action.Do].
const (
	// Pause stops deliveries to a consumer group in all processes.
	Pause = "pause"
	// Resume restarts deliveries to a paused group.
	Resume = "resume"
	// Move sets the position of a group to [Action.To].
	Move = "move"
	// Retry redelivers the record of a dead letter to the group that failed to handle it.
	Retry = "retry"
	// Drop closes a dead letter without retrying it. The original record stays in the log.
	Drop = "drop"
	// RetryAll retries every dead letter of a group that has not been retried or dropped yet.
	RetryAll = "retry-all"
	// RetryNow skips the remaining backoff of a pending record whose handler failed.
	RetryNow = "retry-now"
	// DeadLetterNow turns a pending record into a dead letter without further attempts.
	DeadLetterNow = "dead-letter-now"
)

// Action describes a change to a consumer group that a user has requested in the console. It is
// passed to [Options.Authorize].
type Action struct {
	// Do is the kind of action, such as [Pause] or [Retry].
	Do string `json:"do"`
	// Stream is the stream that the group consumes.
	Stream evtlog.StreamName `json:"stream"`
	// Group is the name of the consumer group.
	Group string `json:"group"`
	// To is the new position for [Move]: "oldest", "end", a record ID, a time in RFC 3339 format, or
	// a time relative to now, such as "12 min ago" or "90s".
	To string `json:"to,omitempty"`
	// DeadLetter is the ID of the dead letter (not of the original record) for [Retry] and [Drop].
	DeadLetter evtlog.ID `json:"letter,omitzero"`
	// Record is the ID of the pending record for [RetryNow] and [DeadLetterNow].
	Record evtlog.ID `json:"record,omitzero"`
	// DryRun requests a description of the action's effect, without changing anything.
	DryRun bool `json:"dry_run"`
}

// actionTimeout limits one action. It is long because pausing a group waits for running handlers.
const actionTimeout = 30 * time.Second

// serveAction serves POST act. The body is an Action in JSON, and the response is {"text":
// message}.
func (c *console) serveAction(w http.ResponseWriter, r *http.Request) {
	var a Action
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4<<10))
	body.DisallowUnknownFields() // with a misspelt dry_run, the action would be carried out
	if err := body.Decode(&a); err != nil {
		reject(w, http.StatusBadRequest, fmt.Errorf("invalid action in the request body: %w", err))
		return
	}
	if !c.source.isOpen(a.Stream) {
		reject(w, http.StatusNotFound, notOpen(a.Stream))
		return
	}
	if err := c.authorize(r, a); err != nil {
		reject(w, http.StatusForbidden, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), actionTimeout)
	defer cancel()
	text, err := c.runAction(ctx, a)
	if err != nil {
		reject(w, http.StatusConflict, err)
		return
	}
	c.collector.measureSoon()
	replyJSON(w, map[string]string{"text": text})
}

func (c *console) authorize(r *http.Request, a Action) error {
	if c.opts.Authorize == nil {
		return errors.New("this console is read-only; set Options.Authorize to allow changes")
	}
	return c.opts.Authorize(r, a)
}

// runAction performs an action and returns a message that describes the result to the user.
func (c *console) runAction(ctx context.Context, a Action) (text string, err error) {
	sys := &operation.System{Served: c.source.Runtime, StoresMatch: true}
	switch a.Do {
	case Pause:
		if a.DryRun {
			return "The group's consumers will finish their current records and then pause.", nil
		}
		_, err := operation.SetPaused{Stream: a.Stream, Group: a.Group, Paused: true}.Run(ctx, sys)
		return "Paused.", err
	case Resume:
		if a.DryRun {
			return "The group's consumers will continue from where they stopped.", nil
		}
		_, err := operation.SetPaused{Stream: a.Stream, Group: a.Group}.Run(ctx, sys)
		return "Resumed.", err
	case Move:
		to, err := timearg.Position(a.To, time.Now())
		if err != nil {
			return "", err
		}
		report, err := operation.Seek{Stream: a.Stream, Group: a.Group, To: to, DryRun: a.DryRun}.Run(ctx, sys)
		return describeMove(report), err
	case Retry, Drop:
		return c.retryOrDrop(ctx, sys, a)
	case RetryAll:
		return c.retryAll(ctx, sys, a)
	case RetryNow:
		if a.DryRun {
			return "The record will be retried immediately, without waiting for its backoff.", nil
		}
		_, err := operation.RetryNow{Stream: a.Stream, Group: a.Group, Record: a.Record}.Run(ctx, sys)
		return "Requested an immediate retry of " + a.Record.String() + ".", err
	case DeadLetterNow:
		return c.deadLetterNow(ctx, sys, a)
	}
	return "", fmt.Errorf("unknown action %q", a.Do)
}

// retryOrDrop retries or drops a dead letter. The lock prevents a double click from delivering the
// record twice.
func (c *console) retryOrDrop(ctx context.Context, sys *operation.System, a Action) (string, error) {
	c.deadLetterMu.Lock()
	defer c.deadLetterMu.Unlock()
	which := operation.Selection{Stream: a.Stream, Group: a.Group, IDs: []evtid.ID{a.DeadLetter}}
	run := operation.RetryDeadLetters{Selection: which, DryRun: a.DryRun}.Run
	if a.Do == Drop {
		run = operation.DropDeadLetters{Selection: which, DryRun: a.DryRun}.Run
	}
	letters, err := run(ctx, sys)
	switch {
	case err != nil:
		return "", err
	case len(letters) == 0:
		return "", fmt.Errorf("dead letter %s was already retried or dropped", a.DeadLetter)
	case a.Do == Drop && a.DryRun:
		return "The dead letter will be removed from this list. The original record stays in the stream.", nil
	case a.Do == Drop:
		return "Dropped.", nil
	case a.DryRun:
		return "The record will be redelivered to group " + letters[0].Group + " with its original ID. Other groups are not affected.", nil
	}
	return "Queued for redelivery to " + letters[0].Group + ".", nil
}

// retryAll retries the open dead letters of a group.
func (c *console) retryAll(ctx context.Context, sys *operation.System, a Action) (string, error) {
	if a.Group == "" { // an empty name would select all groups
		return "", errors.New("a group name is required")
	}
	c.deadLetterMu.Lock()
	defer c.deadLetterMu.Unlock()
	letters, err := operation.RetryDeadLetters{Selection: operation.Selection{Stream: a.Stream, Group: a.Group}, DryRun: a.DryRun}.Run(ctx, sys)
	records := formatRecordCount(int64(len(letters)))
	switch {
	case errors.Is(err, evtlog.ErrUnreachable) && len(letters) > 0 && !a.DryRun:
		return "", fmt.Errorf("queued %s for redelivery to %s, but cannot retry the rest: %w", records, a.Group, err)
	case err != nil:
		return "", err
	case len(letters) == 0:
		return "", fmt.Errorf("group %s has no dead letters to retry", a.Group)
	case a.DryRun:
		return records + " will be redelivered to group " + a.Group + ", oldest first. Other groups are not affected.", nil
	}
	return "Queued " + records + " for redelivery to " + a.Group + ".", nil
}

// deadLetterNow dead-letters a pending record. The lock prevents a double click from creating two
// dead letters.
func (c *console) deadLetterNow(ctx context.Context, sys *operation.System, a Action) (string, error) {
	if a.DryRun {
		return "The record will become a dead letter, which you can retry later.", nil
	}
	c.deadLetterMu.Lock()
	defer c.deadLetterMu.Unlock()
	_, err := operation.DeadLetterNow{Stream: a.Stream, Group: a.Group, Record: a.Record}.Run(ctx, sys)
	return a.Record.String() + " is now a dead letter.", err
}

func formatRecordCount(n int64) string {
	switch n {
	case 0:
		return "no records"
	case 1:
		return "1 record"
	}
	return fmt.Sprintf("%d records", n)
}

// describeMove tells the user how many records a move redelivers and skips.
func describeMove(r runtime.SeekReport) string {
	text := fmt.Sprintf("This redelivers %s and skips %s.", formatRecordCount(r.RedeliveredRecords), formatRecordCount(r.SkippedRecords))
	if r.Done {
		text = "Moved. " + text
	}
	if !r.Exact {
		text += " The actual numbers may be higher, because some records were trimmed without being archived."
	}
	return text
}
