# Redis, an archive of three nodes, and the HTTP server, for a first look at all parts:
#
#   TOKEN=$(openssl rand -hex 16); echo "$TOKEN append" > deploy/tokens.txt
#   docker compose -f deploy/compose.yaml up --build --detach
#   curl -H "Authorization: Bearer $TOKEN" -d '{"event":"hello"}' http://127.0.0.1:4437/shop/orders
#
# The nodes talk in cleartext, so every container of this file can act as a node.
# In production use certificates: see docs/deploy.md.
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
    EVTLOG_ARCHIVE_ADMIN_TOKEN: change-this-admin-token # the server does not get this one

services:
  redis:
    image: redis:7
    command: [redis-server, --appendonly, "yes"]
    volumes: [redis:/data]
    restart: unless-stopped

  # A node with damaged files keeps them and exits with code 6. If the other two have a leader, it joins again after:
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
      EVTLOG_ARCHIVE_NODES: "[archive-a:7461, archive-b:7461, archive-c:7461]"
      EVTLOG_ARCHIVE_TOKEN: change-this-archive-token
      EVTLOG_HTTP_LISTEN: 0.0.0.0:4437
      EVTLOG_HTTP_TOKENS: /run/secrets/tokens
      EVTLOG_HTTP_CONSOLE: "true"
    secrets: [tokens]
    ports: ["127.0.0.1:4437:4437"]
    depends_on: [redis, archive-a, archive-b, archive-c]

secrets:
  tokens:
    file: tokens.txt

volumes:
  redis:
  archive-a:
  archive-b:
  archive-c:
