// Package keyrun passes the further deliveries of a key from an ordered consumer to a handler of
// evtlog.Batched, in the context of the first one. T is evtlog.Delivery, whose package imports this one.
package keyrun

import "context"

type contextKey struct{}

// With returns a context that has these deliveries, in the place of any that ctx has.
func With[T any](ctx context.Context, further []T) context.Context {
	return context.WithValue(ctx, contextKey{}, further)
}

// From returns the deliveries of [With], or nil.
func From[T any](ctx context.Context) []T {
	further, _ := ctx.Value(contextKey{}).([]T)
	return further
}
