#!/usr/bin/env bash
# Runs the tests that call testkit.Slow or testkit.QuickOrFull, at their full size.
# The arguments are flags of go test.
set -euo pipefail
cd "$(dirname "$0")/.."
tests=$(go list -f '{{.Dir}}' ./... | while read -r dir; do grep -slE 'testkit\.(Slow|QuickOrFull)[[(]' "$dir"/*_test.go || true; done |
	tr '\n' '\0' | xargs -0 awk '
	/^func (Test|Fuzz)/ { name = $2; sub(/\(.*/, "", name) }
	/testkit\.(Slow|QuickOrFull)[[(]/ && name == "" { print FILENAME ":" FNR ": the size is chosen outside of a test function" >"/dev/stderr"; exit 1 }
	/testkit\.(Slow|QuickOrFull)[[(]/ { dir = FILENAME; sub(/\/[^\/]*$/, "", dir); print name, dir }
	/^(func .*)?}$/ { name = "" }')
names=$(cut -d ' ' -f 1 <<<"$tests" | sort -u | paste -sd '|' -)
cut -d ' ' -f 2- <<<"$tests" | sort -u | tr '\n' '\0' | STAVE_FULL_TESTS=1 xargs -0 go test -timeout 30m -run "^($names)\$" "$@"
