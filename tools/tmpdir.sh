#!/usr/bin/env bash
# Prints a temporary directory for builds and tests. Nodes under test call fsync constantly, which
# is free on tmpfs, so the script prefers /dev/shm if TMPDIR is unset. It requires 4 GiB of free
# space there and permission to execute files, which most containers deny. Otherwise, it prints
# TMPDIR or /tmp.
set -euo pipefail
dir=/dev/shm/stave-$(id -u)

has_space() {
	local free_kib
	free_kib=$(df -k --output=avail /dev/shm | tail -n 1)
	[ "${free_kib:-0}" -gt $((4 << 20)) ]
}

# Each process has its own probe, because several may run at once.
can_execute() {
	local probe=$dir/true.$$
	mkdir -p "$dir" && install /bin/true "$probe" && "$probe"
	local status=$?
	rm -f "$probe"
	return $status
}

if [ -z "${TMPDIR:-}" ] && has_space 2>/dev/null && can_execute 2>/dev/null; then
	echo "$dir"
else
	echo "${TMPDIR:-/tmp}"
fi
