#!/usr/bin/env bash
# Checks the Windows build under Wine: the tests in *_windows_test.go, the README's Go program, the
# demo and the example that kills a process. On Debian or Ubuntu for amd64, first run:
#
#   sudo apt-get install wine wine64 binutils-mingw-w64-x86-64
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
	echo "wine.sh: $*" >&2
	exit 1
}
command -v wine >/dev/null || fail "wine is not on PATH; install the packages at the top of this script"

tmp=$(mktemp -d)
export WINEPREFIX=$tmp/wine WINEDEBUG=-all GOOS=windows GOARCH=amd64 CGO_ENABLED=0
unset EVTLOG_REDIS_URL EVTLOG_REDIS_SERVER
trap 'wineserver --kill || true; wineserver --wait; rm -rf "$tmp"' EXIT

# Wine's background processes must stay up. Otherwise a test would start them, and they would keep its output open.
mkdir "$WINEPREFIX"
wineserver --persistent
wine wineboot --init >"$tmp/log" 2>&1 || fail "cannot set up Wine: $(cat "$tmp/log")"

# Go needs ProcessPrng, which Wine 8.0 lacks. This library forwards the call to its predecessor, RtlGenRandom.
library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
if [ ! -e "$library" ]; then
	printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$tmp/forward.def"
	x86_64-w64-mingw32-ld --shared --entry 0 -o "$library" "$tmp/forward.def"
fi

# os.RemoveAll has a fallback for older systems, but does not use it after Wine 8.0's STATUS_NOT_IMPLEMENTED.
original=$(go env GOROOT)/src/internal/syscall/windows/at_windows.go
sed 's/case STATUS_INVALID_INFO_CLASS,/& NTStatus(0xC0000002),/' "$original" >"$tmp/patched.go"
printf '{"Replace": {"%s": "%s"}}' "$original" "$tmp/patched.go" >"$tmp/overlay.json"
GOFLAGS="$(go env GOFLAGS) -overlay=$tmp/overlay.json"
export GOFLAGS

echo "== tests"
for file in $(git ls-files '*_windows_test.go'); do
	names=$(sed -n 's/^func \(Test[^(]*\)(.*/\1/p' "$file" | paste -sd '|')
	go test -vet=off -exec wine -run "^($names)\$" "./$(dirname "$file")"
done

sed -n '/^package main$/,/^```$/p' README.md | sed '$d' >"$tmp/readme.go"
go build -o "$tmp" "$tmp/readme.go"
go build -o "$tmp" ./cmd/evtlog ./examples/peldrain
expected=$(sed -n 's/^go run \. *# //p' README.md)
cd "$tmp"

echo "== the README's program"
printed=$(wine readme.exe && wine readme.exe && wine readme.exe)
[ "$printed" = "$expected" ] || fail "the README's program printed:"$'\n'"$printed"

echo "== the demo"
wine evtlog.exe demo --duration 5s --headless

echo "== peldrain"
wine peldrain.exe
echo "== passed"
