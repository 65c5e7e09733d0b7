// Package replicaapi holds what the nodes of a replicated archive and their clients
// share: errors, status, addresses, access to the calls, and TLS files.
//
// It links neither raft nor bbolt, so a program that only uses the client does
// not either.
package replicaapi
