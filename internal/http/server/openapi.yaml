openapi: 3.0.3
info:
  title: evtlog
  version: "1"
  description: >-
    Append to, read and follow the streams of `evtlog serve`. A record's id is also its offset: keep the last one, and
    ask for the records after it. Errors are plain text that says what to do.
servers:
  - url: .
security:
  - {} # a server without tokens
  - bearer: []
  - cookie: []
paths:
  /{stream}:
    parameters:
      - name: stream
        in: path
        required: true
        description: The name of the stream. Its slash may be sent as it is, or as %2F.
        example: shop/orders
        schema: {type: string}
      - name: key
        in: query
        description: Limits the request to the records of one key, of at most 256 bytes. An append gives its records this key.
        schema: {type: string, minLength: 1, maxLength: 256}
    get:
      operationId: read
      summary: Read a page of records, or wait for new ones
      parameters:
        - name: offset
          in: query
          description: The id after which to read, `-1` for the beginning, or `now` for the end. A live read needs it, or `from`.
          schema: {type: string, minLength: 1}
        - name: from
          in: query
          description: The first id or time, such as `2h`, `yesterday` or an RFC 3339 instant. An offset other than `-1` overrides it.
          schema: {type: string}
        - name: to
          in: query
          description: The last id or time. It excludes `live`.
          schema: {type: string}
        - name: live
          in: query
          description: Waits for records. A long-poll lasts up to 20 s, server-sent events a minute.
          schema: {type: string, enum: [long-poll, sse]}
        - name: cursor
          in: query
          description: The last Stream-Cursor, so that caches do not repeat a reply.
          schema: {type: string}
        - name: page
          in: query
          description: Limits the reply to one page. Without it, JavaScript's fetch with an `offset` gets all records in one reply.
          schema: {type: boolean, enum: [true]}
        - name: Last-Event-ID
          in: header
          description: With `live=sse`, overrides the offset.
          schema: {type: string}
        - name: If-None-Match
          in: header
          description: The ETag of an earlier page.
          schema: {type: string}
      responses:
        "200":
          description: A page has up to 1,000 records or about 1 MiB, the oldest first. A short page is not the end; Stream-Up-To-Date is.
          headers:
            Stream-Next-Offset: {description: Where to continue. Server-sent events have it as their id., schema: {$ref: "#/components/schemas/ID"}}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
            Stream-Cursor: {$ref: "#/components/headers/Cursor"}
            ETag: {schema: {type: string}}
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/Record"}}
            text/event-stream:
              schema: {type: string, description: Messages of the type `data` have an array of records. Those of the type `control` have the offset.}
        "204":
          description: The long-poll has ended without a record. Repeat it.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
            Stream-Cursor: {$ref: "#/components/headers/Cursor"}
        "304":
          description: The page still has that ETag.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "410":
          description: Records after the offset are gone, or the offset is beyond the end. The header says where the log continues.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
          content: {text/plain: {schema: {type: string}}}
        "503": {$ref: "#/components/responses/Unavailable"}
    head:
      operationId: last
      summary: Get the id of the last record of the stream, or of a key
      responses:
        "200":
          description: The header has the id.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
        default: {description: "As for GET, without the text."}
    put:
      operationId: create
      summary: Create a stream that a pattern of the server allows, or check that it exists
      requestBody:
        description: The first events, as for a POST. A write-only token that sends events gets 403.
        content: {application/json: {schema: {nullable: true}}}
      responses:
        "200":
          description: The stream exists. A write-only token gets this status for a new stream too.
          headers:
            Stream-Next-Offset: {description: Absent for a write-only token., schema: {$ref: "#/components/schemas/ID"}}
        "201":
          description: The stream was created.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
        "409": {description: "Nothing was appended, because the stream already has records.", content: {text/plain: {schema: {type: string}}}}
        default: {description: As for POST., content: {text/plain: {schema: {type: string}}}}
    post:
      operationId: append
      summary: Append an event, or a batch of events
      parameters:
        - name: if-last
          in: query
          description: Appends only if this is the last id of the key, or of the stream. `-1` means that there must be no record.
          schema: {type: string, minLength: 1}
        - name: wait
          in: query
          description: Replies only once the records are archived. On the in-process Redis, every append does that.
          schema: {type: string, enum: [archive]}
        - name: records
          in: query
          description: The body has records as a read returns them, not events. Their `id` and `at` are ignored.
          schema: {type: boolean, enum: [true]}
        - name: Idempotency-Key
          in: header
          description: For five minutes by default, a request with the same value writes nothing and gets the first id. It must have the same records.
          schema: {type: string, minLength: 1}
        - name: Producer-Id
          in: header
          description: The name of an idempotent producer. It counts its epoch and numbers for each `key` separately. It needs the next two headers, and excludes `Idempotency-Key` and `if-last`.
          schema: {type: string, minLength: 1, maxLength: 256}
        - {name: Producer-Epoch, in: header, description: A higher epoch fences the lower ones., schema: {type: integer, minimum: 0}}
        - {name: Producer-Seq, in: header, description: "The number of the batch in its epoch, from 0.", schema: {type: integer, minimum: 0}}
        - {name: Content-Encoding, in: header, schema: {type: string, enum: [gzip, identity]}}
      requestBody:
        required: true
        description: >-
          Up to 8 MiB. Any JSON value is an event, and an array or NDJSON is a batch. A batch is atomic up to 500 events of
          1 MiB together. With the `ce-` headers of a CloudEvent the body is one event, and the headers are its fields.
          Such a body may have any content type. If it is not JSON, the field `ce-data` stores its bytes unchanged.
        content:
          application/json:
            schema: {nullable: true}
            example: {total: 12.5}
          application/x-ndjson:
            schema: {type: string}
      responses:
        "200":
          description: The new batch of a producer was appended. Its repeat gets 204.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Producer-Epoch: {schema: {type: integer}}
            Producer-Seq: {description: The highest confirmed batch., schema: {type: integer}}
        "204":
          description: The records were appended. The header has the id of the last one.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Idempotent-Replayed:
              description: Present if an earlier request with this `Idempotency-Key` has appended the records, and this one nothing.
              schema: {type: string, enum: ["true"]}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "405": {description: The stream is read-only., content: {text/plain: {schema: {type: string}}}}
        "408": {description: The body came too slowly., content: {text/plain: {schema: {type: string}}}}
        "409": {description: "Nothing was appended. A producer's batch `Producer-Expected-Seq` is missing, or the first append with this `Idempotency-Key` was lost or erased, or the stream is `strict` and another writer has appended above the record's id.", content: {text/plain: {schema: {type: string}}}}
        "412":
          description: Nothing was appended, because `if-last` does not hold. The header has the last id.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
          content: {text/plain: {schema: {type: string}}}
        "413": {description: "The body, the batch or an event is too large.", content: {text/plain: {schema: {type: string}}}}
        "415": {description: The content type or encoding is not supported. Only a CloudEvent may have any content type., content: {text/plain: {schema: {type: string}}}}
        "422": {description: "Nothing was appended, because this `Idempotency-Key` was used for other records, or a producer repeats a batch that was lost or erased.", content: {text/plain: {schema: {type: string}}}}
        "424": {description: "Only the first events of a long batch were appended. The text says how many.", content: {text/plain: {schema: {type: string}}}}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504":
          description: The records may have been appended. Repeat the request only if it has an Idempotency-Key or a producer.
          content: {text/plain: {schema: {type: string}}}
  /backup.tar:
    get:
      operationId: backup
      summary: Get the input of `evtlog backup`; needs an admin token for all streams
      responses:
        "200":
          description: The objects of the bucket, then the records of the archive.
          content: {application/x-tar: {schema: {type: string, format: binary}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {description: The token is not an admin token., content: {text/plain: {schema: {type: string}}}}
        "404": {description: The server has no archive file., content: {text/plain: {schema: {type: string}}}}
        "409": {description: Records are in a bucket that the server was not given., content: {text/plain: {schema: {type: string}}}}
  /operation.json:
    post:
      operationId: operation
      summary: Run a command of `evtlog` of the same version; not for other clients
      description: Needs a token that reads all streams, and for a change an admin token.
      parameters:
        - name: name
          in: query
          required: true
          schema: {type: string}
      requestBody: {required: true, content: {application/json: {schema: {type: object}}}}
      responses:
        "200":
          description: Lines of progress, then one with the result or the error.
          content: {application/x-ndjson: {schema: {type: string}}}
        "400": {description: The operation or one of its fields is unknown., content: {text/plain: {schema: {type: string}}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {description: "The token does not allow it, or another site has sent it.", content: {text/plain: {schema: {type: string}}}}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer}
    cookie: {type: apiKey, in: cookie, name: evtlog_token}
  schemas:
    ID: {type: string, pattern: "^EVT[0-9A-Za-z]{11}$", example: EVT0SxCuMvOgPw}
    Record:
      type: object
      additionalProperties: false
      required: [id, at]
      properties:
        id: {$ref: "#/components/schemas/ID"}
        at: {type: string, format: date-time}
        key: {type: string}
        data: {description: The event., nullable: true}
        fields: {description: The other fields., type: object, additionalProperties: {type: string}}
        fields_base64:
          description: Pairs of name and value, in place of `fields` if one is not UTF-8.
          type: array
          items: {type: array, minItems: 2, maxItems: 2, items: {type: string, format: byte}}
  headers:
    NextOffset: {required: true, description: EVT00000000000 means no record., schema: {$ref: "#/components/schemas/ID"}}
    UpToDate: {description: Present if the read has reached the end., schema: {type: boolean}}
    Cursor: {description: The `cursor` of the next long-poll., schema: {type: string}}
  responses:
    BadRequest: {description: A parameter or the body is wrong., content: {text/plain: {schema: {type: string}}}}
    Unauthorized: {description: The token is missing or unknown., content: {text/plain: {schema: {type: string}}}}
    Forbidden: {description: "The token or the origin may not do this, or a producer has to continue above `Producer-Epoch`.", content: {text/plain: {schema: {type: string}}}}
    NotFound: {description: The server has no such stream., content: {text/plain: {schema: {type: string}}}}
    Unavailable:
      description: Nothing was done. Repeat the request later.
      headers:
        Retry-After: {required: true, description: Seconds., schema: {type: integer}}
      content: {text/plain: {schema: {type: string}}}
