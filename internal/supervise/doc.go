// Package supervise runs the long-lived work of a program: a component that fails is
// restarted with a growing pause, one that keeps panicking is reported as failed and not
// started again, and everything stops in order.
//
//	root
//	├── stream/cm/feed/publisher
//	├── stream/cm/feed/archiver
//	└── consumer/cm/feed/notify/notify-1
//
// Each component is an actor below the root. Its Spec.Run is called on a goroutine of
// its own, so it may block; the actor only handles short messages. An error, a panic or
// runtime.Goexit in Run ends that call and nothing else. Run is called again only after
// the former call has returned.
//
// The rules are a function without I/O in decide.go:
//
//   - The pause before a restart is random between 0 and a limit that doubles from
//     Policy.Min to Policy.Max. A component that was ready for Policy.Healthy begins at
//     Min again.
//   - Once a component has been ready, no error that Run returns ends it. Before that, an
//     error marked with Terminal does, and fails Start.
//   - More than Policy.MaxRestarts panics within Policy.Within end the component for good.
//     It is reported as evtlog.Failed, and all other components continue.
//
// Stop ends the components in the reverse order of the calls of Start. Two Systems can
// live in one process.
package supervise
