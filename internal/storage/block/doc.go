// Package block encodes runs of records. The same bytes are kept on disk,
// replicated by raft and sent between nodes and clients, so a record is encoded
// once, by the program that archives it.
//
//	commits, err := commit.Cut(stream, prev, records) // the sender
//	c, err := commit.Parse(data)                      // the receiver
//	records, err := c.Records()
//
// A commit moves the watermark of one stream from Prev to Last. Its layout, all
// numbers big-endian:
//
//	magic "EVC" · form u8 · stream length u16 · stream · prev u64 · last u64 · count u32 · records
//
// and each record:
//
//	length u32 · id u64 · flags u8 · number of fields · (name length · name · value length · value)…
//
// Numbers without a size are unsigned varints. An id is its 63-bit payload plus
// one, so that 0 means "none". Flag 1 is evtlog.Record.Unbranded. The form is 1, plus 2 if
// the records are one zstd frame, plus 4 if a record may have a key.
//
// drop.go has the archive's other command, which raises a floor.
package block
