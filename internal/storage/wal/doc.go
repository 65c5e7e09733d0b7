// Package wal is the write-ahead log of an archive file. It makes a small commit durable with one
// write and one sync, where a bbolt transaction needs several writes and two syncs.
//
// The log is a ring of pages in a file of fixed size. [Log.Append] writes one frame, which contains
// any number of opaque entries. The caller later stores those entries in the archive file together with a
// [Checkpoint], and then calls [Log.Release] so that the pages can be reused. After a crash, [Read]
// returns the entries that follow the stored checkpoint, and [Resume] continues the log.
//
// Three rules make a crash distinguishable from damage:
//
//   - Frames never share a page, so a torn write cannot affect an earlier frame.
//   - A frame is written only after its predecessor was synced, so only the last frame can be torn.
//   - A frame is overwritten only after a later checkpoint was synced, first in the archive file and
//     then in the log's header. The frames after the header's checkpoint are thus always complete.
//
// docs/contributing/formats/write-ahead-log.md specifies the format.
package wal
