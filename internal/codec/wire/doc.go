// Package wire implements the data conventions that evtlog's writers, readers and archiver must
// agree on. It performs no I/O.
//
// # Announcements
//
// An announcement is a Redis Pub/Sub message, encoded as a flat JSON object with string values. The
// members event and job come first, followed by the caller's extra fields in order:
//
//	{"event":"scored","job":"JOB0KHTOWnGLuC","pct":"83"}
//
// An announcement that accompanies an append also contains the IDs of the new record and its
// predecessor, so that a subscriber can detect missed announcements and read the records from the
// stream:
//
//	{"event":"scored","job":"JOB0KHTOWnGLuC","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB","pct":"83"}
//
// # Records
//
// [MintAtomic] marks an atomic append through the pattern of its IDs, so that the archiver can keep
// its records together. An [IdempotencyTag] is stored in a reserved field, which [HideReserved]
// removes before users see the record. [PageFull] defines where a page of records from Redis ends.
package wire
