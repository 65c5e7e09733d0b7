// Package server implements "evtlog serve". [Load] reads the configuration, and [Start] opens the
// archive, starts a runtime and listens in up to three places:
//
//   - The public port serves the streams (package httplog), the console, and operations and backups
//     (package adminapi).
//   - The health port serves /livez, /readyz and /metrics.
//   - The admin socket of a data directory serves the local CLI.
//
// Streams are either declared by name or matched by a pattern such as shop/*, in which case clients
// create them on demand. A stream accepts requests only after its webhook consumers have started.
//
// The public port requires tokens unless it listens on a loopback address. Without tokens, its
// clients cannot remove records.
package server
