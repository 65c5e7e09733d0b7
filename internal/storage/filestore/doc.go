// Package filestore is the storage engine of an archive file. It is built on bbolt, and is used
// both by package archivefile and by the Raft nodes of package replica.
//
// The file contains a log of entries, identified by sequence numbers that start at 1. Most entries
// hold a command from package block: either a block of one stream's records, or a drop, which
// raises a stream's floor (see [archive.Floor]). Applying an entry updates the floors and two
// indexes. The block index maps a stream and an ID to the entry that contains the record, and the
// key index maps a record key to ranges of IDs. The key list contains the keys themselves, in order.
//
// A local archive stores and applies an entry in one transaction. On a Raft node the log doubles as
// the Raft log, so records are written only once: Raft calls [Store.StoreEntries] first, and
// [Store.Apply] after the entries are committed. Garbage collection later deletes the entries below
// the floors.
//
// A local archive commits small appends to a separate write-ahead log first (see package wal). Their
// blocks stay in memory, in the tail, until a checkpoint turns them into entries. Every read combines
// the tail with bbolt, so reads never need a checkpoint. Raft nodes have no write-ahead log.
//
// The package's invariant is that corruption is reported as an error, and is never mistaken for
// data or for the absence of data. Entries have checksums, every row is linked to its successor
// (see table), and bbolt's page structure is checked before the file is opened (see [CheckPages]).
//
// docs/contributing/formats/archive-file.md specifies the format.
package filestore
