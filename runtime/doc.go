// Package runtime runs evtlog inside your program. [Start] connects to Redis, [Runtime.Open] opens
// a [Stream], and the stream provides a [Key] for the records of one key and a [Group] for
// consuming. To run without a Redis server, start the runtime with package embedded instead.
//
//	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: url}})
//	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", Archive: store})
//	paid, err := evtlog.Marshal(Paid{Total: 12.5})
//	id, err := orders.Key("ada").Append(ctx, paid...)
//	c, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{Workers: 8})
//
// A record is a []evtlog.Field, which you usually create with [evtlog.Marshal] or
// [evtlog.Types.Marshal].
//
// # Storage
//
// Redis holds the recent records of a stream. If the stream has an archive, every record is copied
// there before it is trimmed from Redis. The ID of the newest archived record is called the
// watermark. Reads combine the archive and Redis, and return each record once, in ID order. If
// records are missing, a read reports an error instead of skipping them.
//
// # Supervision
//
// The work of each stream is done by supervised components, such as its publisher, its archiver and
// its consumers. A component that fails is restarted. If it fails too often, [Runtime.Health]
// reports it as failed, and the other components continue. You can open and close streams and
// consumers at any time.
//
// The package installs no signal handlers and never exits the process. Several runtimes can run in
// one process.
package runtime
