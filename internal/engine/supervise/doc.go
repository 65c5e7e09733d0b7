// Package supervise runs a tree of protoactor actors. It restarts an actor that fails, reports the
// health of each actor, and stops the actors in dependency order.
//
//	root
//	└── stream/shop/orders
//	    ├── publisher
//	    ├── archiver
//	    └── group/mail/mail-1
//
// A [Spec] describes an actor. [Component.Start] spawns the actor as a child and returns its
// [Component], a handle that stays valid across restarts. An incarnation is the life of an actor
// from one start to the next restart or stop. Each incarnation gets its own [Self], which owns its
// context, goroutines and timers. Two incarnations of an actor never run concurrently, because a
// restart waits for the goroutines of the old incarnation.
//
// An actor fails by panicking or by calling [Self.Fail]. Its parent then applies these rules:
//
//   - The actor restarts after an exponential backoff, as configured by [Policy].
//   - An error that is marked with [Terminal] makes Start fail, provided that the actor has never
//     been ready. All other errors cause restarts without limit.
//   - An actor that panics more than Policy.MaxRestarts times within Policy.Within is not restarted
//     again. Its state becomes [notice.Failed], and all other actors continue.
package supervise
