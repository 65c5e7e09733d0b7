openapi: 3.0.3
info:
  title: evtlog
  version: "1"
  description: >-
    Append to, read and follow the streams of an evtlog server. Every record has an ID, which also serves as an offset.
    To read a whole stream, start at offset `-1` and send the `Stream-Next-Offset` of each response as the next offset.
    Error responses are plain text.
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
        description: The stream name. The slash may be sent literally or as %2F.
        example: shop/orders
        schema: {type: string}
      - name: key
        in: query
        description: A record key of up to 256 bytes. A read returns only that key's records, and an append stores its records under the key.
        schema: {type: string, minLength: 1, maxLength: 256}
    get:
      operationId: read
      summary: Read a page of records, or wait for new ones
      parameters:
        - name: offset
          in: query
          description: Read the records after this ID. Use `-1` for the beginning or `now` for the end. A live read requires `offset` or `from`.
          schema: {type: string, minLength: 1}
        - name: from
          in: query
          description: The inclusive start of the range, as an ID or a time such as `2h`, `yesterday` or an RFC 3339 timestamp. Ignored if `offset` is an ID or `now`.
          schema: {type: string}
        - name: to
          in: query
          description: The inclusive end of the range, as an ID or a time. Cannot be combined with `live`.
          schema: {type: string}
        - name: limit
          in: query
          description: The maximum number of records to return. The response never exceeds one page. Cannot be combined with `live=sse`.
          schema: {type: integer, minimum: 1}
        - name: live
          in: query
          description: Wait for new records. A long poll waits for up to 20 seconds, and a stream of server-sent events stays open for one minute.
          schema: {type: string, enum: [long-poll, sse]}
        - name: cursor
          in: query
          description: The `Stream-Cursor` of the previous response, which prevents a caching proxy from serving that response again.
          schema: {type: string}
        - name: page
          in: query
          description: Return a single page. Without `page` or `limit`, a JavaScript `fetch` with an `offset` receives all remaining records in one response.
          schema: {type: boolean, enum: [true]}
        - name: Last-Event-ID
          in: header
          description: Overrides `offset` when `live=sse`. An `EventSource` sends this header when it reconnects.
          schema: {type: string}
        - name: If-None-Match
          in: header
          description: The `ETag` of an earlier response. The status is 304 if the page has not changed.
          schema: {type: string}
      responses:
        "200":
          description: A page of up to 1,000 records or about 1 MiB, oldest first. Any page can be shorter, so continue until a response contains `Stream-Up-To-Date`.
          headers:
            Stream-Next-Offset: {description: The offset for the next read. Server-sent events carry the offset as their event ID instead., schema: {$ref: "#/components/schemas/ID"}}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
            Stream-Cursor: {$ref: "#/components/headers/Cursor"}
            ETag: {schema: {type: string}}
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/Record"}}
            text/event-stream:
              schema: {type: string, description: A `data` event contains an array of records. A `control` event contains the next offset.}
        "204":
          description: The long poll timed out before a record arrived. Poll again from `Stream-Next-Offset`.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
            Stream-Cursor: {$ref: "#/components/headers/Cursor"}
        "304":
          description: The page has not changed.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Stream-Up-To-Date: {$ref: "#/components/headers/UpToDate"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "410":
          description: Records after the offset were permanently removed, or the offset is beyond the end of the stream. You can resume from `Stream-Next-Offset`.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
          content: {text/plain: {schema: {type: string}}}
        "503": {$ref: "#/components/responses/Unavailable"}
    head:
      operationId: last
      summary: Get the ID of the last record of a stream or key
      responses:
        "200":
          description: The `Stream-Next-Offset` header contains the ID.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
        default: {description: "The same errors as for GET, without a body."}
    put:
      operationId: create
      summary: Create a stream that matches a configured pattern, unless the stream already exists
      requestBody:
        description: Optional initial events, in the same format as for POST. With a write-only token, sending events fails with 403.
        content: {application/json: {schema: {nullable: true}}}
      responses:
        "200":
          description: The stream already exists. A write-only token receives this status even if the stream was created.
          headers:
            Stream-Next-Offset: {description: Absent for a write-only token., schema: {$ref: "#/components/schemas/ID"}}
        "201":
          description: The stream was created.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
        "409": {description: "Nothing was appended, because the stream already contains records.", content: {text/plain: {schema: {type: string}}}}
        default: {description: The same errors as for POST., content: {text/plain: {schema: {type: string}}}}
    post:
      operationId: append
      summary: Append an event, or a batch of events
      parameters:
        - name: if-last
          in: query
          description: Append only if the last record of the key (or of the stream, without `key`) has this ID. Use `-1` to require that no record exists.
          schema: {type: string, minLength: 1}
        - name: wait
          in: query
          description: Respond only after the records are archived. A stream with commit durability, the default, always waits.
          schema: {type: string, enum: [archive]}
        - name: force
          in: query
          description: Append although the stream belongs to entities. A record that the entity cannot decode fails the later calls for its key.
          schema: {type: boolean, enum: [true]}
        - name: records
          in: query
          description: The body contains complete records in the format that a read returns, instead of events. Their `id` and `at` are ignored.
          schema: {type: boolean, enum: [true]}
        - name: Idempotency-Key
          in: header
          description: A unique value that makes the request safe to retry. For five minutes by default, a retry with the same value and records appends nothing and returns the original ID.
          schema: {type: string, minLength: 1}
        - {name: Content-Encoding, in: header, schema: {type: string, enum: [gzip, identity]}}
      requestBody:
        required: true
        description: >-
          A JSON value is one event, and a JSON array or NDJSON is a batch. The body is limited to 8 MiB. A batch of up
          to 500 events and 1 MiB is appended atomically. A request with `ce-` headers is a single CloudEvent of any
          content type. Its headers are stored as fields, and a body that is not JSON is stored in the field `ce-data`.
        content:
          application/json:
            schema: {nullable: true}
            example: {total: 12.5}
          application/x-ndjson:
            schema: {type: string}
      responses:
        "204":
          description: The records were appended. `Stream-Next-Offset` is the ID of the last record.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
            Idempotent-Replayed:
              description: Present if the request was a duplicate, whose records an earlier request had already appended.
              schema: {type: string, enum: ["true"]}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "405": {description: The stream is read-only., content: {text/plain: {schema: {type: string}}}}
        "408": {description: The server timed out reading the body. Nothing was appended., content: {text/plain: {schema: {type: string}}}}
        "409": {description: "Nothing was appended. The stream belongs to entities, the original append with this `Idempotency-Key` was lost or erased, or another writer appended a higher ID to a `strict` stream.", content: {text/plain: {schema: {type: string}}}}
        "412":
          description: Nothing was appended, because the `if-last` precondition failed. `Stream-Next-Offset` is the actual last ID.
          headers:
            Stream-Next-Offset: {$ref: "#/components/headers/NextOffset"}
          content: {text/plain: {schema: {type: string}}}
        "413": {description: "The body, the batch or an event is too large.", content: {text/plain: {schema: {type: string}}}}
        "415": {description: The content type or encoding is not supported. Only a CloudEvent may have any content type., content: {text/plain: {schema: {type: string}}}}
        "422": {description: "Nothing was appended, because this `Idempotency-Key` was used for different records.", content: {text/plain: {schema: {type: string}}}}
        "424": {description: "Only the first events of a large batch were appended. The response body reports how many.", content: {text/plain: {schema: {type: string}}}}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504":
          description: The records may have been appended. Retry only if the request has an `Idempotency-Key`.
          content: {text/plain: {schema: {type: string}}}
  /backup.tar:
    get:
      operationId: backup
      summary: Download the data for `evtlog backup` (requires an admin token)
      responses:
        "200":
          description: A tar file that contains the bucket's objects, followed by the archived records.
          content: {application/x-tar: {schema: {type: string, format: binary}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {description: The token is not an admin token., content: {text/plain: {schema: {type: string}}}}
        "404": {description: The server has no archive file., content: {text/plain: {schema: {type: string}}}}
        "409": {description: Some records are in a bucket that is not configured on this server., content: {text/plain: {schema: {type: string}}}}
  /operation.json:
    post:
      operationId: operation
      summary: Run an administrative command (internal)
      description: Reserved for the `evtlog` command of the same version. Requires read access to all streams, and an admin token to make changes.
      parameters:
        - name: name
          in: query
          required: true
          schema: {type: string}
      requestBody: {required: true, content: {application/json: {schema: {type: object}}}}
      responses:
        "200":
          description: Progress updates, one per line, followed by a line with the result or the error.
          content: {application/x-ndjson: {schema: {type: string}}}
        "400": {description: The operation or one of its fields is unknown., content: {text/plain: {schema: {type: string}}}}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {description: "The token does not allow the operation, or the request is cross-origin.", content: {text/plain: {schema: {type: string}}}}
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
        fields: {description: All fields other than the key and the event., type: object, additionalProperties: {type: string}}
        fields_base64:
          description: Base64-encoded name and value pairs. Replaces `fields` if any name or value is not valid UTF-8.
          type: array
          items: {type: array, minItems: 2, maxItems: 2, items: {type: string, format: byte}}
  headers:
    NextOffset: {required: true, description: The offset for the next read. EVT00000000000 is the beginning of the stream., schema: {$ref: "#/components/schemas/ID"}}
    UpToDate: {description: Present if the read reached the end of the stream or of the requested range., schema: {type: boolean}}
    Cursor: {description: The value to send as `cursor` in the next long poll., schema: {type: string}}
  responses:
    BadRequest: {description: "A parameter, a header or the body is invalid.", content: {text/plain: {schema: {type: string}}}}
    Unauthorized: {description: The token is missing or unknown., content: {text/plain: {schema: {type: string}}}}
    Forbidden: {description: "The token or origin is not allowed, or `max_streams` was reached.", content: {text/plain: {schema: {type: string}}}}
    NotFound: {description: The stream was not found on this server., content: {text/plain: {schema: {type: string}}}}
    Unavailable:
      description: The server is temporarily unavailable, and the request had no effect. Retry later.
      headers:
        Retry-After: {required: true, description: The number of seconds to wait., schema: {type: integer}}
      content: {text/plain: {schema: {type: string}}}
