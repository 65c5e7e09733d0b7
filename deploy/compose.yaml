# A trial deployment with Redis, three archive nodes, a bucket, the HTTP server and Prometheus.
# Create a token, start the containers, and append an event:
#
#   TOKEN=$(openssl rand -hex 16); echo "$TOKEN append" > deploy/tokens.txt
#   docker compose -f deploy/compose.yaml up --build --detach
#   curl -H "Authorization: Bearer $TOKEN" -d '{"event":"hello"}' http://127.0.0.1:4437/shop/orders
#
# The metrics are at http://127.0.0.1:4438/metrics, and the alerts at http://127.0.0.1:9090/alerts.
#
# The nodes do not use TLS, so any container in this file can act as a node.
# In production, use certificates as described in docs/operate/archive-cluster.md.
x-evtlog: &evtlog
  build: ..
  image: evtlog
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

x-archive: &archive
  <<: *evtlog
  environment:
    EVTLOG_ARCHIVE_TOKEN: change-this-archive-token
    EVTLOG_ARCHIVE_ADMIN_TOKEN: change-this-admin-token # only for the nodes and their operator

services:
  redis:
    image: redis:7
    command: [redis-server, --appendonly, "yes"]
    volumes: [redis:/data]
    restart: unless-stopped

  # A node exits with code 6 if its files are damaged. If one of the other nodes is the leader,
  # move the files aside, so that the node rejoins and copies the archive:
  #   docker compose stop archive-a
  #   docker run --rm --volumes-from "$(docker compose ps -aq archive-a)" busybox mv /data/archive /data/archive.damaged
  #   docker compose start archive-a
  archive-a:
    <<: *archive
    command: [archive, serve, --name=a, --cluster=main, --dir=/data/archive, --listen=0.0.0.0:7461, --advertise=archive-a:7461, "--peers=archive-a:7461,archive-b:7461,archive-c:7461", --bootstrap, --allow-insecure-network]
    volumes: [archive-a:/data]
  archive-b:
    <<: *archive
    command: [archive, serve, --name=b, --cluster=main, --dir=/data/archive, --listen=0.0.0.0:7461, --advertise=archive-b:7461, "--peers=archive-a:7461,archive-b:7461,archive-c:7461", --bootstrap, --allow-insecure-network]
    volumes: [archive-b:/data]
  archive-c:
    <<: *archive
    command: [archive, serve, --name=c, --cluster=main, --dir=/data/archive, --listen=0.0.0.0:7461, --advertise=archive-c:7461, "--peers=archive-a:7461,archive-b:7461,archive-c:7461", --bootstrap, --allow-insecure-network]
    volumes: [archive-c:/data]

  serve:
    <<: *evtlog
    command: [serve]
    environment:
      EVTLOG_REDIS_URL: redis://redis:6379
      EVTLOG_STREAMS: "[{name: shop/orders, keep_last: 1000}]"
      EVTLOG_ARCHIVE_CLUSTER: main
      EVTLOG_ARCHIVE_NODES: "[archive-a:7461, archive-b:7461, archive-c:7461]"
      EVTLOG_ARCHIVE_TOKEN: change-this-archive-token
      # A directory works only if all servers run on one machine. For S3, use s3://BUCKET/PREFIX,
      # and add AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
      EVTLOG_ARCHIVE_BUCKET: /data/bucket
      EVTLOG_HEALTH_LISTEN: 0.0.0.0:4438
      EVTLOG_HTTP_LISTEN: 0.0.0.0:4437
      EVTLOG_HTTP_TOKENS: /run/secrets/tokens
      EVTLOG_HTTP_CONSOLE: "true"
    secrets: [tokens]
    volumes: [bucket:/data]
    ports: ["127.0.0.1:4437:4437", "127.0.0.1:4438:4438"]
    depends_on: [redis, archive-a, archive-b, archive-c]

  prometheus:
    image: prom/prometheus:v3.5.0
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../metrics/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped

secrets:
  tokens:
    file: tokens.txt

volumes:
  redis:
  archive-a:
  archive-b:
  archive-c:
  bucket:
  prometheus:
