# Each change runs .ci/run and govulncheck. Each night adds a long chaos test with new seeds on each server, all long tests, the tests under stalls, and fuzzing.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - uses: mamba-org/setup-micromamba@v2
      - name: Lint, and test on Redis 7.0, Redis 8, Valkey and the in-process Redis
        run: bash .ci/run

  # This job has never run, because evtlog has so far been developed on Linux only. After its first
  # success, remove this comment and update "What is not tested" in docs/reference/limits.md.
  macos:
    name: macOS smoke test (never run)
    runs-on: macos-15
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - name: Append an event, take a backup, kill the server, and read both copies
        run: |
          go build -o bin/evtlog ./cmd/evtlog
          bin/evtlog serve --data events shop/orders &
          server=$!
          curl --fail --retry 10 --retry-connrefused -d '{"total":12.5}' 'http://127.0.0.1:4437/shop/orders?key=ada'
          bin/evtlog backup --data events --to backup
          kill -9 "$server"
          wait "$server" || true
          bin/evtlog replay shop/orders --data events | grep ada
          bin/evtlog replay shop/orders --data backup | grep ada

  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...

  chaos:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        server: [ubuntu, redis-server=8.8, valkey-server=9.1] # Ubuntu has Redis 7.0
    env:
      SERVER: ${{ matrix.server }}
    runs-on: ubuntu-24.04
    timeout-minutes: 80
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - uses: mamba-org/setup-micromamba@v2
      - if: matrix.server == 'ubuntu'
        run: sudo apt-get update && sudo apt-get install -y redis-server
      - if: matrix.server != 'ubuntu'
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/server" --override-channels --channel conda-forge "$SERVER"
          echo "EVTLOG_REDIS_SERVER=$RUNNER_TEMP/server/bin/${SERVER%=*}" >>"$GITHUB_ENV"
      - name: Twenty seeds that no earlier run had
        run: |
          first=$((GITHUB_RUN_NUMBER * 20))
          echo "Seeds $first to $((first + 19))" | tee -a "$GITHUB_STEP_SUMMARY"
          go run ./integration/chaos --for 2m --seed "$first" --seeds 20
          go run ./integration/chaos --transfers --for 1m --seed "$first" --seeds 20
          go run ./integration/chaos --transfers --days 365 --seed "$first" --seeds 4 --parallel 1
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: chaos-${{ matrix.server }}
          path: /tmp/evtlog-chaos-*

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - uses: mamba-org/setup-micromamba@v2
      - run: scripts/test.sh --long
      - run: scripts/test.sh --long ./internal/testing/explore/committed -records 3

  stall:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - run: scripts/test.sh --stall --tools -count 3

  fuzz:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.26", check-latest: true}
      - run: scripts/test.sh --fuzz -fuzztime 2m
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz"
