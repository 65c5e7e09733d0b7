// Package eventjson converts events to JSON and back, and fails where encoding/json would silently lose data.
package eventjson

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
)

// UnknownError reports well-formed JSON that a newer release may understand: a member that the Go type lacks, or
// a value that an unmarshal method rejects, such as a new constant of an enumeration.
type UnknownError struct{ Err error }

// Error implements error.
func (e *UnknownError) Error() string { return e.Err.Error() }

// Unwrap returns the decoder's error.
func (e *UnknownError) Unwrap() error { return e.Err }

// IsUnknown reports whether err wraps an [*UnknownError].
func IsUnknown(err error) bool { return errors.As(err, new(*UnknownError)) }

// Decode decodes data into the value that target points to. Unlike json.Unmarshal, it rejects unknown members.
func Decode(data string, target any) error {
	data = strings.Trim(data, " \t\r\n")
	kind := reflect.TypeOf(target).Elem().Kind()
	if data == "null" && kind != reflect.Slice && kind != reflect.Map {
		return errors.New("the event is null")
	}
	decoder := json.NewDecoder(strings.NewReader(data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(target); err != nil {
		malformed := !json.Valid([]byte(data)) || errors.As(err, new(*json.UnmarshalTypeError))
		if malformed {
			return err
		}
		return &UnknownError{err}
	}
	if decoder.InputOffset() < int64(len(data)) {
		return errors.New("text follows the JSON value")
	}
	return nil
}
