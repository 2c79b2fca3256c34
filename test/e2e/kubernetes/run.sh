#!/usr/bin/env bash
# Builds the test images and runs the runbooks of docs/*/kubernetes*.md. The arguments are flags of the test.
#
# By default, node.sh creates the cluster. To use a new namespace in an existing one, name its kubeconfig and a
# command that loads an image archive into its nodes. KUBECONFIG alone is ignored, because it may be production.
#
#   STAVE_KUBECONFIG=$HOME/.kube/config STAVE_LOAD_IMAGE='kind load image-archive' test/e2e/kubernetes/run.sh
set -euo pipefail
cd "$(dirname "$0")/../../.."
for tool in helm kubectl; do
	command -v $tool >/dev/null || { echo "$tool is not installed" >&2; exit 1; }
done
out=$PWD/bin/kubernetes
mkdir -p "$out"

# image NAME TAG MODULE BUILD-ARGUMENTS...
image() {
	GOOS=linux CGO_ENABLED=0 go build -C "$3" -trimpath -o "$out/$1-$2" "${@:4}"
	go run -C tools ./image -tag "stave.test/$1:$2" -o "$out/$1-$2.tar" "$(go env GOARCH)=$out/$1-$2"
}
image stave 1 . ./cmd/stave
image stave 2 . -tags stave_next ./cmd/stave
image probe 1 test/e2e ./kubernetes/probe
go test -C test/e2e -c -o "$out/test" ./kubernetes

command=("$out/test" -test.v -test.timeout 1h -repository "$PWD" "$@")
[ -n "${STAVE_KUBECONFIG:-}" ] || command=(test/e2e/kubernetes/node.sh "${command[@]}")
exec "${command[@]}"
