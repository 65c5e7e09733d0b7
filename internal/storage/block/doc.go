// Package block encodes the two commands that change an archive. A [Block] appends consecutive
// records to one stream, and a [Drop] raises a stream's floor, the boundary below which the archive
// no longer stores records.
//
// The same bytes are sent from client to node, replicated by Raft and stored on disk, so a record
// is encoded and compressed only once, by the process that archives it:
//
//	blocks, err := block.Encode(stream, prev, records) // the sender
//	b, err := block.Parse(data)                        // the receiver
//	records, err := b.Records()
//
// A block advances the stream's watermark (the ID of its newest archived record) from Prev to Last.
// The layout of a block is as follows, with fixed-size integers in big-endian order:
//
//	magic "EVC" · form u8 · stream length u16 · stream · prev u64 · last u64 · count u32 · records
//
// Each record is encoded as:
//
//	length u32 · id u64 · flags u8 · number of fields · (name length · name · value length · value)…
//
// Integers without a stated size are unsigned varints, and IDs are encoded with [Word]. Record flag
// 1 represents evtlog.Record.Unbranded. The form byte is 1, plus 2 if the records are compressed as
// one zstd frame, plus 4 if any record may have a key. See docs/contributing/formats/archive-file.md for the
// full format.
package block
