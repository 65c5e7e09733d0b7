package tier

import (
	"context"
	"time"
)

type nowKey struct{}

// WithNow returns a context in which an upload measures the age of records from now. It passes a
// runtime's test clock to the archive, which has no clock of its own.
func WithNow(ctx context.Context, now time.Time) context.Context {
	return context.WithValue(ctx, nowKey{}, now)
}

// Now returns the time of [WithNow], or else the real time.
func Now(ctx context.Context) time.Time {
	if now, ok := ctx.Value(nowKey{}).(time.Time); ok {
		return now
	}
	return time.Now()
}
