// Package history adds tiered storage to an archive, so that the archive's disk usage stops
// growing. Records are uploaded as Parquet files to a bucket, which is either in S3 or a directory,
// and are later dropped from the archive. Reads span both tiers transparently, and SQL engines can
// query the files directly. See docs/operate/history.md for a guide.
//
// Assign the result of [New] to runtime.StreamConfig.Archive in every process that opens the
// stream. The runtime then uploads in the background.
//
// # How it works
//
// Each Parquet file, called a segment, covers a contiguous range of one stream's IDs. The newest
// segment is rewritten with additional records until it is closed. Any number of processes can work
// on the bucket concurrently, and can crash at any point, because of five rules:
//
//   - A segment is named after the ID at which its predecessor ends, and every write is
//     conditional. Segments therefore never overlap, and listing the bucket is enough to find a
//     record.
//   - The archive drops a record only after its segment has been listed, downloaded and verified. A
//     successful write is not sufficient, because a stalled process can recreate a deleted segment.
//   - The newest segment is never deleted, only emptied, and the last ID of a closed segment never
//     changes.
//   - While the bucket is unavailable, records accumulate in the archive.
//   - An archive reads and changes only its own segments. A missing segment, or a segment of
//     another archive, causes an error. Only [Archive.Restore] accepts a missing segment as a
//     permanent gap.
package history
