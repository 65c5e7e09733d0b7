#!/usr/bin/env bash
# Measures, and renews docs/bench, the pictures and the tables of docs/performance.md.
# Run it on an idle machine.
#
#   scripts/bench.sh targets          every row
#   scripts/bench.sh growth [-large]  how cost grows with size
#   scripts/bench.sh docs             measures nothing: pictures and tables from docs/bench
set -euo pipefail
cd "$(dirname "$0")/.."
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
go build -o "$tmp/bench" ./bench

status=0 # a row that fails is published as failed
case "${1:-}" in
targets) "$tmp/bench" -record docs/bench/targets.json "${@:2}" || status=$? ;;
growth) "$tmp/bench" -growth -record docs/bench/growth.json "${@:2}" || status=$? ;;
docs) ;;
*) echo "usage: $0 targets | growth [-large] | docs" >&2 && exit 2 ;;
esac

for name in targets growth; do
  "$tmp/bench" -from "docs/bench/$name.json" -o svg >"docs/$name.svg"
  {
    sed "/^<!-- $name -->/q" docs/performance.md
    echo
    "$tmp/bench" -from "docs/bench/$name.json" -o md
    echo
    sed -n "/^<!-- end of $name -->/,\$p" docs/performance.md
  } >"$tmp/page"
  cp "$tmp/page" docs/performance.md
done
exit "$status"
