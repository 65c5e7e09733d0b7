// Package embedded runs evtlog in one directory, with nothing to install:
//
//	rt, err := embedded.Start(ctx, "events", runtime.Config{})
//	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
//	id, err := orders.Append(ctx, data)
//
// The directory has the archive of every stream, and their history as Parquet. It is the directory of
// "evtlog serve --data": either one continues what the other has written. The evtlog commands with --data,
// such as backup, replay and doctor, work on the directory even while the program runs.
//
// # Redis and durability
//
// By default the runtime uses an in-process, Redis-compatible server, which is supported in production.
// That server has no socket and no files, so the archive is the only durable store. An append returns
// after its record has been synced to the archive, and the record then survives a crash. Consumer groups
// resume from their archived positions, so a crash redelivers about two seconds of records.
//
// To share streams with other processes, set Redis.URL to your own Redis. The directory remembers that
// server, and later rejects an empty URL, because the server may hold records that are not archived yet.
//
// A program that imports only package runtime links neither the in-process Redis nor Parquet.
// See docs/develop/embedding.md for a guide.
package embedded
