// Package reservation reserves ranges of record IDs in the archive, so that an archived record proves
// which append wrote it.
//
// An ID consists of a timestamp, a writer number and a sequence number. Redis leases the writer numbers,
// but a wiped Redis, or a second Redis on the same archive, leases a number that is still in use. Two
// appends could then receive the same ID, and even have the same fields. The archive would store one
// record, and both callers would take that record for their own.
//
// Before a publisher generates IDs, it therefore reserves its writer number for a range of timestamps.
// The archive grants each range only once, because it rejects an append that does not follow the
// watermark. A reservation covers IDs rather than a period of time, so it stays correct if a process
// stalls or a clock is wrong. All code that identifies a record by its ID relies on this: the
// confirmation of an append, Resolve, IfLast and the cached states of entities.
//
// The newest record of the archive's stream [evtlog.StreamName.Writers] contains all reservations
// that still matter.
package reservation
