#!/usr/bin/env bash
# Builds a release into dist/: binaries, Debian packages, the container image, the Helm chart, an SBOM
# and checksums. Arguments such as linux/amd64 select the platforms; the default is all of them. The
# build uses the committed tree, and is reproducible with the same version of Go.
set -euo pipefail
umask 022
export LC_ALL=C TZ=UTC CGO_ENABLED=0 GOWORK=off GOAMD64=v1 GOARM64=v8.0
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
SOURCE_DATE_EPOCH=$(git log -1 --no-show-signature --format=%ct)
VERSION=$(tools/version.sh)
export SOURCE_DATE_EPOCH VERSION
# Go derives the version of a binary from a tag. This one exists only in the temporary clone.
git update-ref "refs/tags/$VERSION" HEAD
# The chart and the Compose file refer to the image by this number, even before it is released.
release=$(sed 's/^v//' VERSION)

# licenses BINARY... prints the licenses of Stave, Go and every linked module, which must be
# distributed with the binaries.
licenses() {
	printf '%s\n\n' "=== Stave" && cat LICENSE
	printf '\n%s\n\n' "=== Go" && cat "$(go env GOROOT)/LICENSE"
	go version -m "$@" | awk '$1 == "dep" { print $2 "@" $3 }' | sort -u | while read -r module; do
		printf '\n%s\n\n' "=== $module"
		find "$(go mod download -json "$module" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')" -maxdepth 1 -type f \
			\( -iname 'LICEN[CS]E*' -o -iname 'COPYING*' -o -iname 'NOTICE*' \) | sort | xargs -d '\n' cat
	done
}

binaries=() linux=()
# Sorting keeps the image and the SBOM independent of the order of the arguments.
for target in $(printf '%s\n' "${targets[@]}" | sort -u); do
	os=${target%/*} arch=${target#*/}
	for command in stave stave-chaos; do
		binary=$PWD/dist/$command-$os-$arch
		GOOS=$os GOARCH=$arch go build -tags grpcnotrace -trimpath -buildvcs=true -ldflags='-s -w' \
			-o "$binary" "./cmd/$command"
		binaries+=("$binary")
	done
	[ "$os" != linux ] || linux+=("$arch=$PWD/dist/stave-linux-$arch")
done
licenses "${binaries[@]}" >dist/LICENSES
go -C tools run -trimpath ./sbom "${binaries[@]}" >"dist/stave-$release.cdx.json"

if [ ${#linux[@]} -gt 0 ]; then
	for arch in "${linux[@]%%=*}"; do
		ARCH=$arch go run -trimpath -modfile=test/e2e/go.mod github.com/goreleaser/nfpm/v2/cmd/nfpm \
			package --config deploy/debian/nfpm.yaml --packager deb --target dist/
	done
	go -C tools run -trimpath ./image -tag "ghcr.io/stavedb/stave:$release" -licenses ../dist/LICENSES \
		-o "../dist/stave-$release-image.tar" "${linux[@]}"
fi

# A chart archive is a plain tar file, so the build does not need Helm.
(cd deploy/helm && git ls-files -z stave | tar --create --format=ustar --dereference --mode=644 \
	--mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --null --files-from=-) |
	gzip --no-name >"dist/stave-$release.tgz"

rm -rf "$out"
mv dist "$out"
cd "$out"
sha256sum -- * >SHA256SUMS
