// Package replicapb contains the code that is generated from archive.proto, the protocol of archive
// nodes and their clients. Package replicaapi converts its messages to Go types.
package replicapb

//go:generate protoc -I . --go_out=. --go_opt=paths=source_relative --connect-go_out=. --connect-go_opt=paths=source_relative,package_suffix= archive.proto
