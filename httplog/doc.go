// Package httplog serves the streams of a runtime over HTTP, so that browsers and programs in other
// languages can read and append records. [New] returns the HTTP handler. [Push] works in the other
// direction, and delivers the records of a consumer group to a webhook.
//
// The handler implements the Durable Streams protocol
// (https://github.com/durable-streams/durable-streams). It works with that protocol's client
// libraries, with curl and with a browser's EventSource. The stream shop/orders is served as
// follows:
//
//	GET  /shop/orders?offset=-1                 reads from the beginning, one page at a time
//	GET  /shop/orders?offset=X&limit=10         reads at most 10 records after X
//	GET  /shop/orders?offset=X&live=long-poll   waits for a record after X
//	GET  /shop/orders?offset=X&live=sse         follows the stream with server-sent events
//	GET  /shop/orders?from=2h&to=1h             reads a time range, one page at a time
//	HEAD /shop/orders                           returns the ID of the last record, for if-last
//	PUT  /shop/orders                           200 if the stream exists, 201 if Options.Open created it
//	POST /shop/orders                           appends any JSON value; an array or NDJSON is a batch
//	POST /shop/orders?records                   appends records in the form that GET returns
//	GET  /shop/orders?key=K                     selects the records of one key; also for HEAD and POST
//	POST /shop/orders?key=K&if-last=X           412 unless X is the key's last ID; -1 means no record
//	POST /shop/orders?wait=archive              replies after the records have been archived
//	POST /shop/orders?force=true                appends although the stream belongs to entities
//
// Streams cannot be closed or deleted through the handler.
//
// # Reading
//
// A read returns a JSON array of records such as
// {"id":"EVT…","at":"2026-12-17T10:00:00.000Z","data":EVENT}. A record may also contain "key",
// "fields" or "fields_base64" (see docs/reference/http-api.md). An offset is a record ID, and a read
// returns the records after that ID. To continue, send the value of the Stream-Next-Offset response
// header as the next offset. JavaScript's fetch receives all pages in one response unless it sends
// page=true or a limit.
//
// A read never skips records silently. If records after the offset have been permanently removed,
// the status is 410 and Stream-Next-Offset is the offset at which the log continues. If they are in
// an archive or bucket that the server cannot reach, the status is 503.
//
// # Appending
//
// A batch of up to 500 records and 1 MiB in total is appended atomically. A larger batch is split
// into atomic parts of that size. The body may be compressed with gzip. The ce- headers of a
// CloudEvent are stored as fields, and CloudEvent data that is not JSON is stored unchanged in the
// field "ce-data".
//
// # Retries
//
// An append may have succeeded even though its response was lost. Durable Streams clients retry
// after a network error, 429 or 5xx, which can duplicate records. To prevent duplicates, send an
// Idempotency-Key header. A retry then appends nothing, and receives the original offset and the
// header Idempotent-Replayed: true. Reusing a key with different records fails with 422.
//
// The protocol's idempotent producers, which send Producer-Id, Producer-Epoch and Producer-Seq, are
// not supported. Their requests fail with 400, because ignoring the headers would store duplicates.
package httplog
