# evtlog serve --config examples/serve.yaml
#
# Each key is also a variable of the environment, which wins: http.listen is
# EVTLOG_HTTP_LISTEN. "--check" prints what a file does.

# A directory for the archive and the bucket. Without redis.url, the server uses the in-process Redis.
# It remembers its Redis and its bucket, and turns the console on unless http.console is false.
data: events

# redis:
#   # The login is read again on SIGHUP; rediss://user@host?password_file=/path at each connect.
#   url: redis://127.0.0.1:6379

streams:
  - name: shop/orders
    keep_last: 1000 # newest records that stay in Redis; default: all, but at most 1000 in the in-process Redis
    # keep_for: 24h
    # durability: commit # acknowledge an append only once it is archived; batch:100 archives 100 records at a time
    # expire: 90d # deletes older records from Redis, archive and bucket
    # idempotency_window: 5m # how long an Idempotency-Key is remembered
    # strict: true # an append that another writer has overtaken gets 409, and no new id
    # read_only: true # another program appends and trims
  # - name: hooks/* # each stream of the queue, from its first append or PUT
# max_streams: 1000 # then requests create no more streams of patterns

# Groups whose records are POSTed to a worker; see docs/clients.md.
# consumers:
#   - stream: shop/orders # or a pattern of streams: each of its streams gets the group
#     group: mail
#     push: http://127.0.0.1:8080/mail
#     secret: (signs the requests; make one with "echo whsec_$(openssl rand -base64 32)")
#     ordered: true # the records of a key go one after the other
#     workers: 16 # requests at a time; the default is 1
#     max_deliveries: 10 # then the record is a dead letter; -1 means never
#     delay: 30m # each record is sent that long after its append; 0s ends a delay
#     from_new: true # a new group skips the existing records

# Where records go before they leave Redis. In place of data: a file, or the nodes of an archive cluster.
# archive:
#   file: feed.archive
#   nodes: [archive-0:7461, archive-1:7461, archive-2:7461]
#   token: (better in $EVTLOG_ARCHIVE_TOKEN)
#   ca: ca.pem
#   cert: client.pem
#   key: client.key
#   bucket: s3://events/prod?region=eu-west-1 # or a directory; see docs/history.md
#   upload_every: 10m
#   local: 24h # older records are only in the bucket

http:
  listen: 127.0.0.1:4437
  console: true # http://127.0.0.1:4437/console/
  # Another host than this one needs tokens. Both files are read again on SIGHUP.
  # tokens: tokens.txt
  # cert: server.pem
  # key: server.key
  # origins: [https://game.example.com]
  # max_live: 10000

health:
  listen: 127.0.0.1:4438 # /livez, /readyz and /metrics, without a certificate; "off" for none

stop_timeout: 20s # how long a stop may take; running requests get half of it
