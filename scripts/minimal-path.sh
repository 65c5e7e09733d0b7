#!/usr/bin/env bash
# Runs a command with a PATH that contains only Go, redis-server and basic shell tools:
#
#   scripts/minimal-path.sh ./scripts/test.sh
#
# CI runs the README's test command this way, so that a test which needs any other program fails
# even on a machine where that program is installed.
set -euo pipefail

programs=(go redis-server bash sh cat cp dirname env grep id mkdir mktemp mv rm sed sleep sort tee xargs)

bin=$(mktemp -d)
trap 'rm -r "$bin"' EXIT
for program in "${programs[@]}"; do
	if ! path=$(type -P "$program"); then
		echo "minimal-path.sh: $program is not on PATH; install it and try again" >&2
		exit 1
	fi
	ln -s "$path" "$bin/$program"
done
PATH=$bin "$@"
