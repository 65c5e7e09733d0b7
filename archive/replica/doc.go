// Package replica runs one node of an archive that is replicated with Raft. A cluster of three
// nodes keeps working when any one node fails.
//
// A node runs inside the program that calls [Start]. A program that only uses an existing cluster
// should import package client instead, which does not link Raft.
//
//	node, err := replica.Start(ctx, replica.Config{
//		Dir: "/var/lib/evtlog", Name: "a", Cluster: "prod", Bootstrap: true,
//	})
//	store := node.Archive() // an archive.Archive
//	err = node.Stop(ctx)
//
// # Guarantees
//
// When an append succeeds, its records are on disk on a majority of the voting nodes. Retrying an
// append never stores a record twice. A read is served by a node that has caught up as far as the
// reader requires, and never returns data whose checksum is wrong.
//
// # How it works
//
// The Raft log is the archive. Each log entry contains a compressed block of records, and applying
// the entry only adds it to an index, so each node writes a record once. A node repairs a corrupt
// entry by fetching it from another node. Clients and other nodes use the same port.
package replica
