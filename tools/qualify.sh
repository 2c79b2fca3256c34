#!/usr/bin/env bash
# Runs Stave's tests against another version of a Raft library, without changing go.mod:
#
#   make qualify RAFT=v1.7.2                        a version of hashicorp/raft
#   make qualify RAFT=example.com/fork/raft@v1.7.4  a fork
#   make qualify RAFT=../raft WAL=v0.4.1            a directory, and a version of raft-wal
#
# The contract tests run first, because each names the assumption that it checks. FLAGS goes to go test.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ -z "${RAFT:-}${WAL:-}" ]; then
	echo "set RAFT or WAL to a version, a module@version or a directory, as in: make qualify RAFT=../raft" >&2
	exit 2
fi

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cp go.mod go.sum "$scratch"

# replace MODULE SOURCE builds MODULE from a copy of SOURCE. The name of the copy contains no version,
# so nodes in tests do not reject it.
replace() {
	local module=$1 source=$2
	if [ -z "$source" ]; then
		return
	fi

	if [ ! -d "$source" ]; then
		if [[ $source != *@* ]]; then
			source=$module@$source
		fi
		go -C "$scratch" mod download "$source"
		source=$(go -C "$scratch" list -m -f '{{.Dir}}' "$source")
	fi

	local copy=$scratch/${module##*/}
	cp -R "$source" "$copy"
	chmod -R u+w "$copy"
	go -C "$scratch" mod edit -replace "$module=$copy"
}

replace github.com/hashicorp/raft "${RAFT:-}"
replace github.com/hashicorp/raft-wal "${WAL:-}"

run_tests() {
	go test -mod=mod -modfile="$scratch/go.mod" "$@" ${FLAGS:-}
}

run_tests -run '^TestContract_' ./internal/consensus ./internal/consensus/raftlog
STAVE_FULL_TESTS=1 run_tests ./internal/consensus/... ./raftnode/... ./test/node
echo "The tests pass. Add the module to testedModules in raftnode/build.go, and run make nightly with it."
