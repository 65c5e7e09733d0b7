# What compilers and go vet let pass. Few linters, each with a reason; a finding
# is fixed, or excused at its line with //nolint:name // why.
# internal/testing/archtest/testdata/badlint breaks every rule below that is our own, and
# CI fails unless it is found out: that proves this file is loaded.
# TestPlainCode in that package lints the headers of if and switch, and the uses of cmp.Or.
version: "2"

run:
  timeout: 10m
  build-tags: [tooltests]

linters:
  default: none
  enable:
    - bodyclose        # an unread response leaks its connection
    - copyloopvar      # a copy that Go 1.22 made needless
    - depguard         # who may import whom, see below
    - errcheck         # an unchecked error
    - errorlint        # == and type switches miss wrapped errors
    - forbidigo        # calls a library must not make, see below
    - gochecknoinits   # work before main cannot be configured or tested
    - govet
    - ineffassign
    - misspell
    - nolintlint       # an excuse names its linter and its reason
    - revive           # exported names are documented
    - staticcheck
    - unconvert
    - unused

  settings:
    depguard:
      # These are the imports that cost most when they slip in. internal/testing/archtest
      # has the links that must not exist by any number of steps.
      rules:
        redis:
          list-mode: lax
          files: ["!**/redislog/**", "!**/redisconn/**", "!**/integration/chaos/**", "!**/memredis/*_test.go", "!**/cmd/evtlog/adopted_test.go"]
          deny:
            - pkg: github.com/gomodule/redigo
              desc: only redislog and redisconn speak to Redis
        raft:
          list-mode: lax
          files: ["!**/archive/replica/**"]
          deny:
            - pkg: github.com/hashicorp/raft
              desc: only archive/replica knows raft, so that programs without a cluster do not link it
            - pkg: github.com/hashicorp/raft-boltdb
              desc: only archive/replica knows raft, so that programs without a cluster do not link it
        actors:
          list-mode: lax
          files: ["!**/supervise*/**", "!**/activity/**", "!**/actors/**", "!**/runtime/**", "!**/integration/recipes/**"]
          deny:
            - pkg: github.com/asynkron/protoactor-go
              desc: only the actors and their supervisor know the actor library
        pure:
          list-mode: lax
          files: ["**/evtid/*.go", "**/keyspace/*.go", "**/wire/*.go", "!$test"]
          deny:
            - pkg: os
              desc: the package does no I/O
            - pkg: net
              desc: the package does no I/O
            - pkg: log
              desc: the package does no I/O
        globals:
          list-mode: lax
          files: ["$all", "!$test"]
          deny:
            - pkg: log$
              desc: take a *slog.Logger
            - pkg: math/rand$
              desc: use math/rand/v2, or take a func() float64 where a test decides

    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^os\.Exit$
          msg: a library returns its error; only main ends the process
        - pattern: ^signal\.Notify(Context)?$
          pkg: ^os/signal$
          msg: signals belong to the program, not to a library
        - pattern: ^http\.(Handle|HandleFunc|DefaultServeMux|DefaultClient|Get|Post|ListenAndServe)$
          pkg: ^net/http$
          msg: no default mux, client or server; two runtimes live in one process
        - pattern: ^prometheus\.(MustRegister|Register|DefaultRegisterer|DefaultGatherer)$
          msg: no default registry; return a Collector
        - pattern: ^slog\.(SetDefault|Debug|Info|Warn|Error)$
          msg: use the logger that was passed in

    revive:
      rules:
        - name: exported
          arguments: [disableStutteringCheck]
        - name: package-comments
        - name: context-as-argument
          arguments: [{allowTypesBefore: "testing.TB,*testing.T,*testing.B"}]
        - name: error-naming
        - name: receiver-naming

    nolintlint:
      require-explanation: true
      require-specific: true

    staticcheck:
      # ST1000 and ST1020..22 repeat revive; QF are suggestions, not faults.
      checks: [all, "-ST1000", "-ST1020", "-ST1021", "-ST1022", "-QF*"]

  exclusions:
    generated: strict
    presets:
      - std-error-handling # Close, Flush and printing to stdout and stderr
    rules:
      # Redis is a proper noun, so an error may begin with it.
      - text: "ST1005: error strings should not be capitalized"
        source: '\("Redis '
        linters: [staticcheck]
      # Programs own the process.
      - path: ^(cmd|examples|bench|integration/chaos|internal/testing/redistest/memserver|internal/testing/screenshots|internal/testing/stall)/
        linters: [forbidigo]
      # A test may leave an error it does not test, and makes its own clients.
      - path: _test\.go$
        linters: [errcheck, forbidigo, bodyclose]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable:
    - gofmt
