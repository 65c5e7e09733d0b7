# Builds the release archives and their checksums. CONTRIBUTING.md describes the procedure.
version: 2
project_name: evtlog

builds:
  - main: ./cmd/evtlog
    env: [CGO_ENABLED=0]
    goos: [linux, darwin, windows]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-s -w -X main.version=v{{ .Version }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]

# The release notes are copied from CHANGELOG.md.
changelog:
  disable: true

release:
  github: {owner: evtlog, name: evtlog}
  draft: true
