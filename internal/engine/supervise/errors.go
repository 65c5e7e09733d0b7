package supervise

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
)

// ErrNameInUse is the error of a start under the name of another child.
var ErrNameInUse = errors.New("a component of this name exists; choose another")

var errAbandoned = errors.New("still running after its stop timeout")

// Terminal marks an error that fails the start of a component: wrong credentials, a foreign
// format, a bad configuration. Once the component has been ready, the mark has no effect.
// The message and errors.Is stay those of err. Terminal of nil is nil.
func Terminal(err error) error {
	if err == nil {
		return nil
	}
	return &terminalError{err}
}

type terminalError struct{ error }

func (e *terminalError) Unwrap() error { return e.error }

// IsTerminal reports whether err has the mark of [Terminal].
func IsTerminal(err error) bool { return errors.As(err, new(*terminalError)) }

// PanicError is a panic of an actor, turned into an error.
type PanicError struct {
	// Value is the argument of the call of panic.
	Value any
	// Stack is the stack of the goroutine that panicked.
	Stack []byte
}

// Error implements error. It leaves the stack out.
func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// Unwrap returns the value if that is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// Catch returns the error of f, or its panic as a [*PanicError].
func Catch(f func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = &PanicError{Value: v, Stack: debug.Stack()}
		}
	}()
	return f()
}

// StackAttr returns the stack of the PanicError in err, for a log line. For other errors it
// returns the empty attribute, which loggers leave out.
func StackAttr(err error) slog.Attr {
	var panicked *PanicError
	if !errors.As(err, &panicked) {
		return slog.Attr{}
	}
	return slog.String("stack", string(panicked.Stack))
}

// FailedError is returned for a component that is not restarted any more. Correct the cause
// and start the program again.
type FailedError struct {
	// Component is the path.
	Component string
	// Restarts counts the restarts since the last healthy period.
	Restarts int
	// Err is the error or panic that ended it last.
	Err error
}

// Error implements error.
func (e *FailedError) Error() string {
	return fmt.Sprintf("supervise: %s given up after %d restarts: %v; correct the cause and start the program again", e.Component, e.Restarts, e.Err)
}

// Unwrap returns the cause.
func (e *FailedError) Unwrap() error { return e.Err }

// StopError names the components that were still running when the wait for them ended. Their
// contexts are cancelled, so they may still end by themselves.
type StopError struct {
	// Components are paths, in stop order.
	Components []string
	// Err is the reason why the wait ended.
	Err error
}

// Error implements error.
func (e *StopError) Error() string {
	return fmt.Sprintf("supervise: not stopped in time (%v): %s", e.Err, strings.Join(e.Components, ", "))
}

// Unwrap returns what ended the wait.
func (e *StopError) Unwrap() error { return e.Err }
