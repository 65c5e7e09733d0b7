// Package client reaches a replicated archive over the network. Client takes the
// addresses of the nodes and implements [archive.Archive].
//
// It finds the leader, makes a call again if that is safe, and resolves an append
// whose reply was lost by appending the same records again: the archive
// recognises a repetition. The package links neither raft nor bbolt.
package client
