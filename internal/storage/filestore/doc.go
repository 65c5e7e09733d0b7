// Package filestore implements the file of an archive, in the format of bbolt.
//
// The file is a log of entries, numbered from 1. An entry is one commit (package
// commit) of any stream. An index leads from a stream and an id to the entry
// that has the record. A node of package replica keeps raft's log in the same
// file; an archive of a single process is the same file without raft.
//
// Read the package in this order:
//
//   - format.go has the rows, and links them so that none can vanish.
//   - volume.go opens the file and runs transactions.
//   - log.go stores entries.
//   - append.go applies commits and drops to the index.
//   - read.go goes from the index to the records, and keyindex.go is the index of keys.
//   - sweep.go deletes the entries below the floors, and compacts the file.
//   - snapshot.go copies the file for a node, and its records for a backup.
//   - verify.go checks all rows, and bbolt's own structure.
//
// docs/formats/archive-file.md describes every byte.
package filestore
