package filestore

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
)

// restoreRemedy is the advice about a file that cannot be repaired.
const restoreRemedy = `move the file aside, and run "evtlog restore" (with --from BACKUP if you have a backup)`

// advice returns the end of the error's message.
func (e *CorruptError) advice() string {
	return "; " + cmp.Or(e.remedy, fmt.Sprintf(`stop the process that uses the file, and run "evtlog archive repair --archive %s --yes" (add --from BACKUP if you have a backup, and --redis URL to use the records in Redis)`, e.Path))
}

// WithRemedy wraps an error about a damaged file, and replaces the general advice of a
// [*CorruptError] with remedy. Data directories and archive nodes each need their own repair, and an
// operator must not receive two instructions that contradict each other.
func WithRemedy(err error, remedy string) error { return &remedyError{cause: err, remedy: remedy} }

type remedyError struct {
	cause  error
	remedy string
}

func (e *remedyError) Error() string {
	text := e.cause.Error()
	if damage, ok := errors.AsType[*CorruptError](e.cause); ok {
		text = strings.ReplaceAll(text, damage.advice(), "")
	}
	return text + "; " + e.remedy
}

func (e *remedyError) Unwrap() error { return e.cause }
