#!/usr/bin/env bash
# Runs the tests that use Redis on each of the given servers. The tests mostly wait, so the
# servers run side by side, without the race detector. scripts/test.sh installs the other tools.
#
#   scripts/test-servers.sh valkey-server /usr/local/bin/redis-server
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
: "${1:?name the program of a server, such as valkey-server}"

# Every server is started through internal/devredis, so these are the tests that link it.
packages=$(go list -test -f '{{.ImportPath}} {{.Deps}}' ./... | sed -n 's|^\([^ ]*\)\.test .*/internal/devredis.*|\1|p')
: "${packages:?no test links internal/devredis}"

# Everything is compiled first, so that the compiler does not starve running tests.
xargs go test -run '^$' <<<"$packages" >/dev/null

runs=()
for server in "$@"; do
	(
		name=$("$server" --version | cut -d ' ' -f 1,3)
		EVTLOG_REDIS_SERVER=$server xargs go test -count 1 -p 1 -parallel 4 -timeout 15m <<<"$packages" 2>&1 | sed -u "s|^|$name: |"
	) &
	runs+=($!)
done
status=0
for run in "${runs[@]}"; do
	wait "$run" || status=1
done
exit $status
