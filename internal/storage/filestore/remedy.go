package filestore

import "strings"

// corruptRemedy ends the message of a [*CorruptError].
const corruptRemedy = "; restore the file from a backup"

// WithRemedy wraps an error about a damaged file, and replaces the general advice of a
// [*CorruptError] with remedy. Data directories and archive nodes each need their own repair, and an
// operator must not receive two instructions that contradict each other.
func WithRemedy(err error, remedy string) error { return &remedyError{cause: err, remedy: remedy} }

type remedyError struct {
	cause  error
	remedy string
}

func (e *remedyError) Error() string {
	return strings.ReplaceAll(e.cause.Error(), corruptRemedy, "") + "; " + e.remedy
}

func (e *remedyError) Unwrap() error { return e.cause }
