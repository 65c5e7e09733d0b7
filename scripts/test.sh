#!/usr/bin/env bash
# Runs the tests, on a real redis-server.
#
#   scripts/test.sh                              the tests that need only Go and redis-server, except for the slowest
#   scripts/test.sh -short=false                 includes the slowest, as does naming a package or an option below
#   scripts/test.sh -race -run TestMint ./evtid  other arguments go to go test
#   scripts/test.sh --tools                      also the tests that need a browser, other programs or large modules
#   scripts/test.sh --list                       prints the packages that the first command tests
#   scripts/test.sh --install                    installs what the tests need, and runs no test
#   scripts/test.sh --stall                      freezes the tests at random, for up to a second
#   scripts/test.sh --long                       the long tests
#   scripts/test.sh --chaos                      the chaos test, with every kind of fault
#   scripts/test.sh --fuzz                       each fuzz test for 10 s, or for -fuzztime
#   scripts/test.sh --servers [--long|--chaos]   the tests that use Redis, on Redis 8, Valkey and the in-process Redis
#
# --tools and --long need chromium, luacheck, npm, nginx, promtool, python3, curl, openssl, ps, mkfs.ext4 and mount, --stall needs ps, and
# -race and --long a C compiler. Missing ones, and redis-server, are installed with apt-get, which is the only step that needs root.
# On macOS, run "brew install redis" first. This script must work with the bash 3.2 and the BSD tools of macOS.
# --servers installs its servers, and --long SeaweedFS and DuckDB, with micromamba, into ~/.cache/evtlog.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Packages of conda-forge, each with a program of its name.
redis=redis-server=8.8 valkey=valkey-server=9.1
# --servers tests every package that uses Redis on Redis 8, and these on the in-process Redis and on Valkey.
on_in_process='./actors/... ./httplog ./integration/delay ./integration/keys ./integration/loss ./integration/pending ./integration/recovery ./internal/engine/follow ./internal/engine/trimming ./internal/redis/redislog ./runtime ./runtime/entity'
on_valkey="$on_in_process ./integration/positions ./internal/actors/settings ./internal/redis/redisconn ./internal/redis/memredis"
# What the long tests need of conda-forge, as PROGRAM:PACKAGE.
long_tools=(weed:seaweedfs=4.18 duckdb:duckdb-cli=1.5)

say() { echo "test.sh: $*" >&2; }
fail() {
	say "$@"
	exit 1
}
has() { command -v "$1" >/dev/null; }

# apt_install PROGRAM[:PACKAGE]...: installs the programs that are not on PATH.
apt_install() {
	local tool log missing=() root=(env DEBIAN_FRONTEND=noninteractive "PATH=$PATH:/usr/sbin:/sbin")
	for tool in "$@"; do
		has "${tool%:*}" || missing+=("${tool#*:}")
	done
	[ ${#missing[@]} -gt 0 ] || return 0
	has apt-get || fail "install these packages, and run this again: ${missing[*]}"
	[ "$(id -u)" -eq 0 ] || root=(sudo "${root[@]}")
	say "installing with apt-get: ${missing[*]}"
	log=$({ "${root[@]}" apt-get update && "${root[@]}" apt-get install -y --no-install-recommends "${missing[@]}"; } 2>&1 </dev/null) ||
		fail "$log"$'\n'"run as root: apt-get install ${missing[*]}"
}

# conda_install PACKAGE[=VERSION]: installs the package once, and prints the directory of its programs.
conda_install() {
	local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/evtlog/${1/=/-}
	if [ ! -d "$prefix/bin" ]; then
		has micromamba || fail "micromamba is needed to install $1; see https://mamba.readthedocs.io"
		say "installing $1 into $prefix"
		micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$1" >&2 || exit
	fi
	echo "$prefix/bin"
}

# with_test PREFIX: prints the packages that have a test with such a name.
with_test() { grep -rl --include '*_test.go' "^func $1" . | sed 's|/[^/]*$||' | sort -u; }

# with_fast_test prints the packages that have a test which is neither long nor needs the tag "tooltests". It reads the
# files, because the go command would download the modules of every package that ./... matches.
with_fast_test() {
	{ grep -rL --include '*_test.go' --exclude-dir peers --exclude-dir node_modules '^//go:build tooltests' . || true; } |
		xargs grep -E '^func (Test|Example|Fuzz)' | grep -vE ':func Test(Long|Main\()' | sed 's|/[^/:]*:func .*||' | sort -u
}

# with_redis prints the packages whose tests start a server through internal/testing/redistest.
with_redis() { go list -test -f '{{.ImportPath}} {{.Deps}}' ./... | sed -n 's|^\([^ ]*\)\.test .*/internal/testing/redistest.*|\1|p'; }

# summarize LOG SECONDS: prints the failed tests and packages in the output of go test, and the totals.
summarize() {
	local passed failed
	passed=$(grep -ac '^ok  ' "$1") || true
	failed=$(grep -ac $'^FAIL\t' "$1") || true
	[ $((passed + failed)) -gt 0 ] || return 0 # for example, the output is JSON
	echo
	grep -aE $'^(--- FAIL: |FAIL\t)' "$1" || true
	echo "Summary: $passed of $((passed + failed)) packages passed in $(($2 / 60))m$(($2 % 60))s."
	[ "$failed" -eq 0 ] || echo "The details are above. To run one test: ./scripts/test.sh -run TestName ./package"
}

# go_test PACKAGES FLAG...: tests the packages that the user has named, or else the given ones.
go_test() {
	local list=${packages:-${1:?no package has such tests}}
	shift
	say "compiling, which takes a few minutes the first time"
	# Everything is compiled first, so that the compiler does not starve running tests. Some of them build the program.
	[ -n "$packages" ] || go list -export ./cmd/evtlog >/dev/null || return
	xargs go list -tags="$tags" -race=$race -export -deps -test <<<"$list" >/dev/null || return
	# The tests mostly wait, so more of them run at a time than there are cores.
	# With the race detector they mostly compute.
	local processes=4 parallel=8
	! $race || processes=3 parallel=4
	local status=0 start=$SECONDS
	# shellcheck disable=SC2086
	go test -tags="$tags" -vet=off -p $processes -parallel $parallel -timeout 15m $list "$@" | tee "$tmp/log" || status=$?
	summarize "$tmp/log" $((SECONDS - start)) >&2
	return $status
}

fuzz() {
	local package name
	for package in ${packages:-$(with_test Fuzz)}; do
		for name in $(go test -list '^Fuzz' "$package" | grep '^Fuzz'); do
			say "$name in $package"
			go test "$package" -run '^$' -fuzz "^$name\$" -fuzztime 10s "$@" || return
		done
	done
}

run() {
	case $mode in
	--long) EVTLOG_LONG=1 go_test "$(with_test TestLong)" -run '^TestLong' -skip '^TestLongChaos$' -p 2 "$@" ;;
	--chaos) EVTLOG_LONG=1 go_test ./integration/chaos -run '^TestLongChaos$' -count 1 -v "$@" ;;
	--fuzz) fuzz "$@" ;;
	--install) ;;
	*) go_test "$all" "$@" ;;
	esac
}

mode='' matrix=false tools=false stall=false race=false tags='' packages='' all=./...
for arg in "$@"; do
	shift
	case $arg in
	-h | --help) exec sed -n '2,/^set /s/^# \{0,1\}//p' scripts/test.sh ;;
	--long | --chaos | --fuzz | --install)
		[ -z "$mode" ] || fail "$mode and $arg cannot be combined; run one after the other"
		mode=$arg
		;;
	--list)
		with_fast_test
		exit
		;;
	--servers) matrix=true ;;
	--tools) tools=true ;;
	--stall) stall=true ;;
	. | ./* | github.com/*) packages+=" $arg" ;;
	*) set -- "$@" "$arg" ;;
	esac
	[ "$arg" != -race ] || race=true
done

if [ -z "$mode$packages" ] && ! $matrix && ! $tools && ! $stall; then
	set -- -short "$@"
	all=$(with_fast_test)
fi

tmp=$(mktemp -d)
trap 'rm -r "$tmp"' EXIT

has go || fail "go is not on PATH; install Go 1.26 or later from https://go.dev/dl"
has redis-server || has apt-get || fail "redis-server is not on PATH; install Redis 7 or later, on macOS with: brew install redis"
apt_install redis-server
if $tools || [ "$mode" = --long ]; then
	PATH=$PATH:/usr/sbin # where Debian puts nginx
	apt_install chromium luacheck:lua-check npm nginx promtool:prometheus python3 curl openssl ps:procps mkfs.ext4:e2fsprogs mount
	tags=tooltests # not "tools", which gofakes3 uses for a file that breaks its build
fi
if $stall; then
	apt_install ps:procps
	go build -o "$tmp" ./internal/testing/stall
	set -- -exec "$tmp/stall" "$@" # go test caches no result of such a run
fi
if $race || [ "$mode" = --long ]; then
	apt_install "$(go env CC):build-essential"
fi
if [ "$mode" = --long ]; then
	for tool in "${long_tools[@]}"; do
		has "${tool%:*}" || PATH=$PATH:$(conda_install "${tool#*:}")
	done
fi

if ! $matrix; then
	run "$@"
	exit
fi
status=0
redis_bin=$(conda_install $redis)
valkey_bin=$(conda_install $valkey)
say "on $redis"
all="$(with_redis) ./integration/chaos" EVTLOG_REDIS_SERVER=$redis_bin/redis-server run -count 1 "$@" || status=1
say "on $valkey"
all=$on_valkey EVTLOG_REDIS_SERVER=$valkey_bin/valkey-server run -count 1 "$@" || status=1
if [ "$mode" != --long ]; then
	say "on the in-process Redis"
	go tool -n memserver >/dev/null # build it before several packages need it concurrently
	all=$on_in_process EVTLOG_REDIS_SERVER=in-process run -count 1 "$@" || status=1
fi
exit $status
