// Package httplog serves the streams of a runtime over HTTP, for browsers and for
// programs in other languages.
//
// A stream shop/orders is read and appended to at the path /shop/orders, in the Durable
// Streams protocol (https://github.com/durable-streams/durable-streams), so that its
// public clients can read and append, as can curl and the EventSource of a browser:
//
//	GET  /shop/orders?offset=-1                 all records from the beginning, in pages
//	GET  /shop/orders?offset=X&live=long-poll   waits for a record after X
//	GET  /shop/orders?offset=X&live=sse         server-sent events
//	GET  /shop/orders?from=2h&to=1h             a stretch of time, in pages
//	HEAD /shop/orders                           the id of the last record, for if-last
//	PUT  /shop/orders                           200 if the stream exists, 201 if Options.Open has created it
//	POST /shop/orders                           appends any JSON value; an array or NDJSON is a batch
//	POST /shop/orders?records                   appends records in the form that GET returns
//	GET  /shop/orders?key=K                     only the records of one key; also for HEAD and POST
//	POST /shop/orders?key=K&if-last=X           412 unless X is the key's last id; -1 means no record
//	POST /shop/orders?wait=archive              replies once the archive has the records
//
// Records come as a JSON array of {"id":"EVT…","at":"2026-12-17T10:00:00.000Z",
// "data":EVENT}. A record may also have "key", "fields" or "fields_base64": see
// docs/formats/json.md. The offset of a record is its id. The header
// Stream-Next-Offset says which offset to ask for next.
//
// If records behind the offset are gone for good, the reply is 410 Gone, and its
// Stream-Next-Offset is where the log continues. If they are in an archive or a
// bucket that the server cannot see, the reply is 503. A request cannot close or delete a stream.
//
// A body may be compressed with gzip, and the ce- headers of a CloudEvent become fields. If the data
// of a CloudEvent is not JSON, the field "ce-data" stores its bytes unchanged. A batch is
// atomic up to 500 records of 1 MiB together; a longer one is appended in such parts. JavaScript's fetch
// gets all pages in one reply, unless it sends the parameter page. docs/clients.md has the details.
//
// # Retries
//
// An append whose reply was lost may have been written. The clients of the protocol
// repeat a request after a network error, 429 and 5xx, so a record can then be in the
// log twice. Send the header Idempotency-Key: a repeat then appends nothing, and gets the
// offset of the first request with the header Idempotent-Replayed: true. The same key with
// other records gets 422. The protocol's idempotent producers (Producer-Id, Producer-Epoch and
// Producer-Seq) get the same, and their batches also keep their order.
package httplog
