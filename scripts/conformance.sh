#!/usr/bin/env bash
# Runs the public test suite of the Durable Streams protocol against evtlog serve.
# docs/develop/clients.md says what the result shows. It needs redis-server and Node 20 or later.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec go test -tags conformance -count 1 -run TestConformance -v ./integration/clients
