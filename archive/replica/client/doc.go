// Package client connects a program to a cluster of archive nodes, without linking Raft or bbolt.
// Create a [Client] from the nodes' addresses, and give it to the runtime as its archive.
//
// The client finds the leader and retries calls during a failover. If the reply to an append is
// lost, the client sends the same records again. The cluster recognises the retry, so no record is
// stored twice.
package client
