// Package wire is the codec of announcements: the payloads that are published
// on a queue's channel once an outcome has been decided. AppendFields also writes the fields of
// records as JSON.
//
// An announcement is a flat JSON object whose values are all strings. The
// members event and job come first, then the caller's extras in their order:
//
//	{"event":"scored","job":"JOB0KHTOWnGLuC","pct":"83"}
//
// The announcement of a record that was appended to a stream also carries the
// record's id and that of the record before it, so that a subscriber notices
// missed announcements and reads the records from the stream:
//
//	{"event":"scored","job":"JOB0KHTOWnGLuC","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB","pct":"83"}
//
// There are two ways to read one. [ScanEventName] finds only the event's name. [DecodeAnnouncement] parses the
// whole payload.
//
// The package does no I/O.
package wire
