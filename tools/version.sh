#!/usr/bin/env bash
# Prints the version of the checked-out commit. That is the content of the VERSION file if the commit
# has that tag, and otherwise a prerelease of it that names the commit. The script fails if a tag, the
# chart or the Compose file disagrees with VERSION.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(cat VERSION)

fail() {
	echo "VERSION is $version, but $1" >&2
	exit 1
}

# expect FILE KEY VALUE checks every occurrence of a YAML key, including its indentation.
expect() {
	local found
	found=$(sed -n "s/^$2: *\([^ ]*\).*/\1/p" "$1" | tr -d "\"'" | sort -u)
	[ "$found" = "$3" ] || fail "$1 has '$found' instead of '$3'"
}

[[ $version =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "it must have the form vMAJOR.MINOR.PATCH"
expect deploy/helm/stave/Chart.yaml version "${version#v}"
expect deploy/helm/stave/Chart.yaml appVersion "${version#v}"
expect deploy/compose.yaml ' *image' "ghcr.io/stavedb/stave:${version#v}"

tags=$(git tag --points-at HEAD --list 'v[0-9]*')
if [ "$tags" = "$version" ]; then
	echo "$version"
elif [ -n "$tags" ]; then
	fail "this commit is tagged ${tags//$'\n'/ and }"
elif [ -n "$(git tag --merged HEAD --list "$version")" ]; then
	fail "an earlier commit has that tag: set the next version"
else
	# The timestamp orders the Debian packages of successive commits.
	committed=$(TZ=UTC git log -1 --no-show-signature --format=%cd --date=format-local:%Y%m%d%H%M%S)
	echo "$version-dev.$committed.g$(git rev-parse HEAD | cut -c1-12)"
fi
