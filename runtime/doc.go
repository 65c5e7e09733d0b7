// Package runtime runs evtlog inside your program. Its handles narrow as you go: [Runtime], [Stream],
// [Group], [Consumer].
//
//	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: url}})
//	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", Archive: store})
//	id, err := orders.Append(ctx, data)
//	c, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{Workers: 8})
//
// Streams and consumers open and close while the program runs. Each handle has a file of its name,
// and open.go starts the components of a stream: its publisher, and its archiver or retention.
//
// A component that fails is restarted. If it has used up its restarts, Health reports it as
// Failed, and the others continue.
//
// The package installs no signal handlers, ends no process and keeps no globals;
// two runtimes may live in one process.
package runtime
