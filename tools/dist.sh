#!/usr/bin/env bash
# Builds a release into dist/: binaries, Debian packages for Linux, and checksums. Arguments such
# as linux/amd64 select the platforms; the default is all of them. The build uses the committed
# tree and is reproducible.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$PWD/dist
targets=("$@")
[ $# -gt 0 ] || targets=(linux/amd64 linux/arm64 darwin/arm64 darwin/amd64)
# Build in a clone, because Go does not embed VCS information when it builds in a git worktree.
commit=$(git rev-parse HEAD)
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git clone --quiet --shared --no-checkout . "$source"
cd "$source"
git checkout --quiet --detach "$commit"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# licenses BINARY prints the licenses of Go and of every module in BINARY, which must be
# distributed with it.
licenses() {
	printf '%s\n\n' "=== Go" && cat "$(go env GOROOT)/LICENSE"
	go version -m "$1" | awk '$1 == "dep" { print $2 "@" $3 }' | while read -r module; do
		printf '\n%s\n\n' "=== $module"
		find "$(go mod download -json "$module" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')" -maxdepth 1 -type f \
			\( -iname 'LICEN[CS]E*' -o -iname 'COPYING*' -o -iname 'NOTICE*' \) | LC_ALL=C sort | xargs -d '\n' cat
	done
}

rm -rf "$out"
for target in "${targets[@]}"; do
	os=${target%/*} ARCH=${target#*/}
	program=dist/stave-$os-$ARCH
	GOOS=$os GOARCH=$ARCH CGO_ENABLED=0 go build -trimpath -buildvcs=true -ldflags='-s -w' -o "$program" ./cmd/stave
	[ -e dist/LICENSES ] || licenses "$program" >dist/LICENSES
	[ "$os" = linux ] || continue
	VERSION=$(go version -m "$program" | awk '$1 == "mod" { print $3 }')
	export ARCH VERSION
	go tool -modfile=test/e2e/go.mod nfpm package --config deploy/debian/nfpm.yaml --packager deb --target dist/
done
mv dist "$out"
cd "$out"
sha256sum -- * >SHA256SUMS
