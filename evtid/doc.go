// Package evtid implements the IDs of evtlog's records.
//
// A record receives its ID when it is appended, and keeps the ID in every storage tier. IDs
// increase along a stream and contain a timestamp, so they also serve as read positions and as
// bounds of time ranges.
//
// An ID is a 63-bit number in the Snowflake layout. The node number identifies the writer, and the
// sequence number distinguishes the IDs that a writer generates in the same millisecond:
//
//	 62            22 21        12 11         0
//	+----------------+------------+------------+
//	| milliseconds   | node       | sequence   |
//	| since 2024     | 0..1023    | 0..4095    |
//	+----------------+------------+------------+
//
// An ID has two equivalent text forms:
//
//	EVT0KHTOWnGLuC    branded form: a three-letter prefix (the brand) and 11 base62 digits
//	1769526697641-0   entry form: the Redis entry ID, "<Unix milliseconds>-<low 22 bits>"
//
// IDs sort in the same order as numbers, as branded strings and as entries in Redis.
//
// The package performs no I/O and imports only the standard library.
package evtid
