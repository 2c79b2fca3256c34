#!/usr/bin/env bash
# Prints the project's custom build tags, one per line, each followed by the packages that use it.
# A custom tag is any word in a go:build line that is not a GOOS, a GOARCH or a tag known to the
# go command.
set -euo pipefail
cd "$(dirname "$0")/.."
known="ignore|race|cgo|unix|go1\.[0-9]+|gc|gccgo|msan|asan|$(go tool dist list | tr / '\n' | sort -u | paste -sd '|')"
find . -name '*.go' -not -path './bench/*' -not -path '*/testdata/*' |
	xargs -r grep -HE '^//go:build ' /dev/null |
	while IFS=: read -r file _ tags; do
		for tag in $(tr -c 'A-Za-z0-9_.\n' ' ' <<<"${tags#build}"); do
			grep -qxE "$known" <<<"$tag" || echo "$tag $(dirname "$file")"
		done
	done | sort -u | awk '$1 != tag { if (tag) print line; tag = line = $1 } { line = line " " $2 } END { if (tag) print line }'
