#!/usr/bin/env bash
# Prints a temporary directory for builds and tests. Nodes under test call fsync constantly, which
# is free on tmpfs, so the script prefers /dev/shm if TMPDIR is unset. It requires 4 GiB of free
# space there and permission to execute files, which most containers deny. Otherwise, it prints
# TMPDIR or /tmp.
set -euo pipefail
dir=/dev/shm/stave-$(id -u)
if [ -z "${TMPDIR:-}" ] && [ "$(df -k --output=avail /dev/shm 2>/dev/null | tail -n 1)" -gt $((4 << 20)) ] 2>/dev/null &&
	mkdir -p "$dir" && install /bin/true "$dir/true" && "$dir/true" 2>/dev/null; then
	echo "$dir"
else
	echo "${TMPDIR:-/tmp}"
fi
