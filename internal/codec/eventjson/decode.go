// Package eventjson converts events to JSON and back, and fails where encoding/json would silently lose data.
package eventjson

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"sync"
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
	decoder := decoders.Get().(*strictDecoder)
	decoder.input.Reset(data)
	end := decoder.InputOffset() + int64(len(data))
	if err := decoder.Decode(target); err != nil {
		malformed := !json.Valid([]byte(data)) || errors.As(err, new(*json.UnmarshalTypeError))
		if malformed {
			return err
		}
		return &UnknownError{err}
	}
	if decoder.InputOffset() < end {
		return errors.New("text follows the JSON value")
	}
	decoders.Put(decoder)
	return nil
}

// strictDecoder may be reused only after it has consumed its whole input without an error.
type strictDecoder struct {
	*json.Decoder
	input strings.Reader
}

// decoders pools decoders, because a new one allocates more memory than a small event does.
var decoders = sync.Pool{New: func() any {
	d := new(strictDecoder)
	d.Decoder = json.NewDecoder(&d.input)
	d.DisallowUnknownFields()
	return d
}}
