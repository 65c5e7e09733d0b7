package entitylog

import "context"

type replayCheckKey struct{}

// WithReplayCheck returns a context for runtime.Start. The entities of that runtime compare each new state with
// its replay, and pass any difference to report. Package evtlogtest uses it.
func WithReplayCheck(ctx context.Context, report func(error)) context.Context {
	return context.WithValue(ctx, replayCheckKey{}, report)
}

// ReplayCheck returns the function that was passed to [WithReplayCheck], or nil.
func ReplayCheck(ctx context.Context) func(error) {
	report, _ := ctx.Value(replayCheckKey{}).(func(error))
	return report
}
