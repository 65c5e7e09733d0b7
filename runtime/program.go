package runtime

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/supervise"
)

var programName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// Go calls run on a new goroutine, as a supervised component of your own: a matchmaker, an outbox
// relay, a server. [Runtime.Health], the metrics and the console show it as "program/<name>". A name has
// 1 to 64 letters, digits, dots, dashes and underscores. It is a label of a metric, so use few names.
//
// If run returns nil, the program is done and its name is free again. After an error or a panic, the
// program is Degraded for a pause, and then run is called again; [Config.Supervision] sets the pauses. Errors
// may repeat for ever. After too many panics or calls of runtime.Goexit, the program is Failed until the
// runtime stops, and all other components continue. Each failure is logged. A panic on a goroutine
// that run has started ends the process, as always in Go.
//
// The context of run ends after run has returned, or when [Runtime.Stop] begins. Programs stop before all
// other components, so run can still append with another context. Stop waits for them for 4 s of 10, and
// for 5 s if it has no deadline. Its error then names a program that has not returned, or has returned an error
// other than its context's. A program that calls Stop must do so in another goroutine.
//
// Go returns an [*evtlog.ConfigError] if the name is invalid or in use, or if run is nil. It returns
// [evtlog.ErrStopped] once Stop has begun. After an error, run is not called.
func (rt *Runtime) Go(name string, run func(ctx context.Context) error) error {
	if !programName.MatchString(name) {
		return &evtlog.ConfigError{Field: "name", Value: name, Reason: "the name of a program has 1 to 64 letters, digits, dots, dashes and underscores"}
	}
	if run == nil {
		return &evtlog.ConfigError{Field: "run", Reason: "it is nil", Hint: "give the function of the program " + name}
	}
	started, err := rt.system.Root().Start(context.Background(), supervise.Program("program/"+name, run))
	switch {
	case len(started) > 0:
		return nil // Health and Stop report all that follows
	case errors.Is(err, supervise.ErrNameInUse):
		return &evtlog.ConfigError{Field: "name", Value: name, Reason: "a program of this name is running or has failed", Hint: "choose another"}
	}
	return fmt.Errorf("runtime: start the program %s: %w", name, err)
}
