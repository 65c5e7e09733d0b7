package supervise

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"

	"github.com/evtlog/evtlog"
)

// ErrNameInUse is returned by Start when the parent already has a child with the same name.
var ErrNameInUse = errors.New("component already exists; choose another name")

var errAbandoned = errors.New("still running after its stop timeout")

// Terminal marks an error that retrying cannot fix, such as wrong credentials or an invalid
// configuration, so that Start fails instead of restarting the actor. The mark is ignored once the
// actor has been ready. The result wraps err and has the same message. Terminal(nil) returns nil.
func Terminal(err error) error {
	if err == nil {
		return nil
	}
	return &terminalError{err}
}

type terminalError struct{ error }

func (e *terminalError) Unwrap() error { return e.error }

// IsTerminal reports whether err was marked with [Terminal].
func IsTerminal(err error) bool { return errors.As(err, new(*terminalError)) }

// PanicError describes a recovered panic.
type PanicError struct {
	// Value is the value that was passed to panic.
	Value any
	// Stack is the stack of the goroutine that panicked.
	Stack []byte
}

// Error returns the panic's value without the stack.
func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// Unwrap returns Value if Value is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// Catch calls f and returns its error. If f panics, Catch returns a [*PanicError].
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

// FailedError reports that the supervisor has stopped restarting a component. Correct the cause and
// start the program again.
type FailedError struct {
	// Component is the component's path in the tree.
	Component string
	// Restarts counts the restarts since the last healthy period.
	Restarts int
	// Err is the last error or panic of the component.
	Err error
}

// Error implements error.
func (e *FailedError) Error() string {
	if e.Restarts == 0 {
		return fmt.Sprintf("%s failed: %v", e.Component, e.Err)
	}
	return fmt.Sprintf("%s failed permanently after %d restarts: %v", e.Component, e.Restarts, e.Err)
}

// Unwrap returns the cause.
func (e *FailedError) Unwrap() error { return e.Err }

// StopError names the components that were still running when the wait for them ended. Their
// contexts are cancelled, so they may still end by themselves.
type StopError struct {
	// Components contains the paths of these components.
	Components []string
	// Err is the reason why the wait ended.
	Err error
}

// Error implements error.
func (e *StopError) Error() string {
	return fmt.Sprintf("components did not stop in time (%v): %s", e.Err, strings.Join(e.Components, ", "))
}

// Unwrap returns Err.
func (e *StopError) Unwrap() error { return e.Err }

// BlockedRecoveryError reports that a fault keeps a stream's recovery from finishing. A component
// that reports it is logged with a warning, whereas a plain [evtlog.ErrRecovering] is routine.
type BlockedRecoveryError struct{ Fault error }

// Error implements error.
func (e *BlockedRecoveryError) Error() string {
	return fmt.Sprintf("%v: %v", evtlog.ErrRecovering, e.Fault)
}

// Unwrap returns [evtlog.ErrRecovering] and the fault.
func (e *BlockedRecoveryError) Unwrap() []error { return []error{evtlog.ErrRecovering, e.Fault} }
