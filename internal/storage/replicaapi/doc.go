// Package replicaapi contains what archive nodes and their clients share: error types, conversions
// to and from the protobuf messages, connections, and the loading of TLS files.
//
// [ToWire] and [FromWire] preserve an error's identity across an RPC, so that errors.Is works the
// same for local and remote archives. The package must not import Raft or bbolt, because clients
// link it.
package replicaapi
