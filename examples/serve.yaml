# evtlog serve --config examples/serve.yaml
#
# Environment variables override the keys in this file. For example, http.listen is overridden by
# EVTLOG_HTTP_LISTEN. Add --check to see the effect of a configuration without starting the server.

# A directory for the archive and the bucket. Without redis.url, the server uses the in-process Redis.
# The directory remembers which Redis and bucket it was used with. Setting data also enables the
# web console, unless http.console is false.
data: events

# redis:
#   # Credentials are reloaded on SIGHUP. With rediss://user@host?password_file=/path, the password
#   # is read from the file for each new connection.
#   url: redis://127.0.0.1:6379

streams:
  - name: shop/orders
    keep_last: 1000 # how many records stay in Redis; default: all, but at most 1000 in the in-process Redis
    # keep_for: 24h
    # durability: batch:100 # acknowledge an append before it is archived; the default, commit, waits for the archive
    # expire: 90d # deletes older records from Redis, archive and bucket
    # idempotency_window: 5m # how long an Idempotency-Key is remembered
    # strict: true # if another writer appends first, reply 409 instead of retrying with a new ID
    # read_only: true # only serve reads, and leave appending and trimming to another program
    # external_archive: true # for a server without an archive: another process archives and trims the stream
  # - name: hooks/* # a pattern; a matching stream is created by its first append or PUT
# max_streams: 1000 # at this limit, requests can no longer create streams that match a pattern

# Consumer groups that POST each record to an HTTP endpoint; see docs/develop/clients.md.
# consumers:
#   - stream: shop/orders # or a pattern, which adds the group to every matching stream
#     group: mail
#     push: http://127.0.0.1:8080/mail
#     secret: (signs the requests; generate a secret with "echo whsec_$(openssl rand -base64 32)")
#     ordered: true # deliver each key's records in sequence
#     workers: 16 # maximum number of concurrent requests; the default is 1
#     max_deliveries: 10 # attempts before a record is dead-lettered; -1 means no limit
#     delay: 30m # deliver each record this long after it was appended; 0s removes an existing delay
#     from_new: true # a new group skips the existing records

# The archive stores records before they are trimmed from Redis. Instead of a data directory, you can
# use an archive file or the nodes of an archive cluster.
# archive:
#   file: feed.archive (create it with "evtlog archive create")
#   nodes: [archive-0:7461, archive-1:7461, archive-2:7461]
#   cluster: main
#   token: (prefer $EVTLOG_ARCHIVE_TOKEN, which keeps the secret out of this file)
#   ca: ca.pem
#   cert: client.pem
#   key: client.key
#   bucket: s3://events/prod?region=eu-west-1 # or a directory; see docs/operate/history.md
#   upload_every: 10m
#   local: 24h # how long uploaded records also stay in the archive

http:
  listen: 127.0.0.1:4437
  console: true # http://127.0.0.1:4437/console/
  # Serving other hosts requires tokens. The tokens and the certificate are reloaded on SIGHUP.
  # tokens: tokens.txt
  # cert: server.pem
  # key: server.key
  # origins: [https://game.example.com]
  # max_live: 10000

health:
  listen: 127.0.0.1:4438 # serves /livez, /readyz and /metrics without TLS; "off" disables them

stop_timeout: 20s # time limit for shutdown; requests in progress get half of it to finish
