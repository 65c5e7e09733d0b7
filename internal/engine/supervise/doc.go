// Package supervise runs a tree of protoactor actors. It restarts an actor that fails, reports
// the health of each one, and stops them in order.
//
//	root
//	└── stream/cm/feed
//	    ├── publisher
//	    ├── archiver
//	    └── group/notify/notify-1
//
// Read spec.go first: a [Spec] describes an actor. [Component.Start] spawns it as a child, and
// returns its [Component], the address that outlives restarts. Each incarnation gets a [Self],
// which ties its context, goroutines and timers to it.
//
// A panic or [Self.Fail] reaches the parent's supervisor strategy (restart.go), which has
// these rules:
//
//   - The pause before a restart is random between 0 and a limit that doubles from
//     Policy.Min to Policy.Max. An actor that was ready for Policy.Healthy begins at Min again.
//   - Once an actor has been ready, no error ends it. Before that, an error marked with
//     [Terminal] does, and fails Start.
//   - More than Policy.MaxRestarts panics within Policy.Within end the actor for good.
//     It is reported as [notice.Failed], and all other actors continue.
package supervise
