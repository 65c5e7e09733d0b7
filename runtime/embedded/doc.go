// Package embedded runs evtlog in one directory, with nothing to install:
//
//	rt, err := embedded.Start(ctx, "events", runtime.Config{})
//	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
//	id, err := orders.Append(ctx, data)
//
// The directory has the archive of every stream, and their history as Parquet. It is the directory of
// "evtlog serve --data": either one continues what the other has written, and the commands with --data
// read it while neither runs.
//
// # Which Redis
//
// The field Redis.URL of the configuration chooses it:
//
//   - "" is a private redis-server if one is installed, and otherwise the stand-in.
//   - [StandIn] is the stand-in, a Redis inside your process. It stores nothing, so an append waits for
//     the archive.
//   - Any other URL is your own Redis. The directory remembers it, and then rejects "" and StandIn.
//
// With the first two, a record survives kill -9 once its append has returned, and groups continue where
// they were. The last records before a crash may be delivered again. A directory may change between
// these two at any restart, except that a crashed redis-server must first have its last records archived.
//
// A program that imports only package runtime links neither the stand-in nor Parquet.
// docs/embedding.md is the recipe.
package embedded
