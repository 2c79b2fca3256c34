#!/usr/bin/env bash
# What happens to a cluster between its first day and its thousandth, in a minute: a lost
# machine, a full disk, new certificates, new addresses, an upgrade and half of the way back, a
# lost majority. Writers go on all the time, and at the end every write that was acknowledged
# must be there, but for those that were newer than what the last machine had. Every step is one
# of docs/OPERATIONS.md and the pages that it names. Run as `make day`, as root for the full disk. Every node has an address
# of its own on loopback.
set -euo pipefail

dir=$(mktemp -d "${TMPDIR:-/tmp}/stave-day.XXXXXX")
stave=$dir/stave
net=$((1 + $$ % 100)) # the second number of all addresses; the third is a new one after a move
declare -A pids=() hosts=()
export STAVE_CERTS_DIR=$dir/certs/writer

cleanup() {
	rc=$?
	trap - EXIT
	touch "$dir/stop"
	for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
	wait 2>/dev/null || true
	if [ $rc -ne 0 ]; then
		echo "day: FAILED after $SECONDS s; the end of the nodes' logs:" >&2
		tail -n 5 "$dir"/*.log >&2 || true
	fi
	umount "$dir/n2" 2>/dev/null || true
	rm -rf "$dir"
	exit $rc
}
trap cleanup EXIT
trap 'exit 130' INT TERM

say() { printf '\n== %3d s: %s\n' "$SECONDS" "$*"; }
fail() { echo "day: $*" >&2; exit 1; }

# endpoints: the API addresses of all nodes that are meant to run.
endpoints() { local all=("${hosts[@]}"); (IFS=,; echo "${all[*]/%/:7401}"); }
cli() { "$stave" --endpoints "$(endpoints)" "$@"; }
status() { cli cluster status; }
# shows PATTERN [NODE]: whether the status has it, as that node sees it.
shows() {
	local at
	at=$(endpoints)
	[ -z "${2:-}" ] || at=${hosts[$2]}:7401
	"$stave" --endpoints "$at" cluster status 2>/dev/null | grep -E "$1" >/dev/null
}

# await COMMAND: until it succeeds.
await() {
	local until=$((SECONDS + 60))
	until "$@" >/dev/null 2>&1; do
		[ "$SECONDS" -lt "$until" ] || { status || true; fail "waited for a minute: $*"; }
		sleep 0.2
	done
}
# get NODE PATH: what its HTTP port answers.
get() { curl -fs --cacert "$dir/certs/ca.crt" --cert "$STAVE_CERTS_DIR/tls.crt" --key "$STAVE_CERTS_DIR/tls.key" "https://${hosts[$1]}:7501$2"; }
ready() { get "$1" /readyz; }
# certified NODE: when the certificate ends that the node has in use.
certified() { get "$1" /metrics | awk '/^stave_tls_certificate_end/ { print $2 }'; }

# host NODE ADDRESS: gives a machine an address and a certificate for it.
host() {
	hosts[$1]=$2
	"$stave" cert node "$1" "$2" --dir "$dir/certs" --overwrite >/dev/null
}
# start NODE FLAG...: with $program if that is set.
start() {
	local id=$1 ip=${hosts[$1]}
	shift
	"${program:-$stave}" server --id "$id" --data-dir "$dir/$id" --certs-dir "$dir/certs/$id" --snapshot-threshold 500 \
		--raft-addr "$ip:7601" --api-addr "$ip:7401" --http-addr "$ip:7501" --backup-to "$dir/backups" --backup-every 1m "$@" >>"$dir/$id.log" 2>&1 &
	pids[$id]=$!
}
stop() { kill "${pids[$1]}" && wait "${pids[$1]}" || fail "$1 did not end well"; unset "pids[$1]"; }
# lose NODE...: the machines and their disks are gone at the same moment.
lose() {
	for id in "$@"; do kill -9 "${pids[$id]}"; done
	for id in "$@"; do { wait "${pids[$id]}" || true; } 2>/dev/null; find "$dir/$id" -mindepth 1 -delete; unset "pids[$id]" "hosts[$id]"; done
}
initial() { local id list=; for id in "$@"; do list+=,$id=${hosts[$id]}:7601; done; echo "${list#,}"; }

# write NAME: puts keys one after the other and notes each that was acknowledged, with its revision.
write() {
	local i=0 revision
	while [ ! -e "$dir/stop" ]; do
		i=$((i + 1))
		revision=$("$stave" --endpoints "$(cat "$dir/endpoints")" kv put "day/$1/$i" "$i" -o json 2>>"$dir/writer.log" | sed -n 's/.*"revision":"\([0-9]*\)".*/\1/p') || continue
		[ -z "$revision" ] || echo "day/$1/$i $revision" >>"$dir/acknowledged"
	done
}
# tell lets the writers know the addresses of now.
tell() { endpoints >"$dir/endpoints.new" && mv "$dir/endpoints.new" "$dir/endpoints"; }
acknowledged() { wc -l <"$dir/acknowledged"; }
# flows wants more writes within a minute.
flows() {
	local had
	had=$(acknowledged)
	await eval "[ \$(acknowledged) -gt $((had + 20)) ]"
	echo "$(acknowledged) writes acknowledged"
}

say "building, and starting three nodes"
go build -o "$stave" ./cmd/stave
go build -tags stave_next -o "$dir/newer" ./cmd/stave # has a feature level more
"$stave" cert ca --dir "$dir/certs" >/dev/null
"$stave" cert client writer --dir "$dir/certs" >/dev/null
SECONDS=0
for i in 1 2 3; do host n$i "127.$net.0.$i"; mkdir "$dir/n$i"; done
disk=$(mount -t tmpfs -o size=300m none "$dir/n2" 2>/dev/null && echo own || echo shared)
for i in 1 2 3; do start n$i --initial-cluster "$(initial n1 n2 n3)"; done
for i in 1 2 3; do await ready n$i; done
cli cluster settings --voters 3 --remove-after 10s >/dev/null
tell
touch "$dir/acknowledged"
writers=()
for i in 1 2 3; do write $i & writers+=($!); done
flows

say "the machine of n3 is lost; another one joins with one command"
lose n3
tell
flows
await shows '^next +n3 has been unreachable'
status | grep '^next'
host n4 "127.$net.0.4"
start n4 --join "$(endpoints)"
await shows '^n4 +voter'
await eval "! shows '^n3 '"
tell
status | tail -n 4

if [ "$disk" = own ]; then
	say "the disk of n2 is full"
	head -c 400m /dev/zero >"$dir/n2/full" 2>/dev/null || true
	await shows 'condition +n2: (NO_SPACE|SNAPSHOT_FAILED)' n2
	"$stave" --endpoints "${hosts[n2]}:7401" cluster status | grep '^condition'
	flows
	rm "$dir/n2/full"
	await eval "! shows '^condition' n2"
else
	say "no disk is filled: that takes root"
fi

say "all certificates are replaced, and nothing restarts"
declare -A old=()
for id in n1 n2 n4; do old[$id]=$(certified $id); host $id "${hosts[$id]}"; done
"$stave" cert client writer --dir "$dir/certs" --overwrite >/dev/null
for id in n1 n2 n4; do await eval "[ \"\$(certified $id)\" != '${old[$id]}' ]"; done
flows

say "every machine gets another address, one after the other"
for id in n1 n2 n4; do
	stop $id
	host $id "127.$net.1.${id#n}"
	start $id
	tell
	await ready $id
done
flows

say "a newer version at two of three nodes, and back at one of them"
restart() { # PROGRAM NODE
	stop "$2"
	program=$1 start "$2"
	await ready "$2"
}
restart "$dir/newer" n1
restart "$dir/newer" n2
await shows '^next +the feature level cannot be raised above 1 until n4 is upgraded'
status | grep '^next'
restart "$stave" n1
flows

say "the newer version everywhere"
restart "$dir/newer" n1
restart "$dir/newer" n4
stave=$dir/newer
await shows '^feature level +2'
flows

say "there are backups"
await eval "'$stave' snapshot list '$dir/backups' | grep -q stave"
"$stave" snapshot list "$dir/backups"

say "two of three machines are lost"
lose n2 n4
touch "$dir/stop"
wait "${writers[@]}"
cli recover plan | tee "$dir/plan"
stop n1
save=$(sed -n 's/.*: stave \(snapshot save left.stave --data-dir\) DIR$/\1/p' "$dir/plan")
restore=$(sed -n 's/.* stave \(snapshot restore left.stave --yes\)$/\1/p' "$dir/plan")
cd "$dir"
# shellcheck disable=SC2086 # they are command lines
"$stave" $save "$dir/n1" -o json | tee "$dir/left"
unset "hosts[n1]"
for i in 1 2 3; do host new$i "127.$net.2.$i"; done
for i in 1 2 3; do start new$i --await-restore --initial-cluster "$(initial new1 new2 new3)"; done
for i in 1 2 3; do await ready new$i; done
if cli kv put early 1 --timeout 1s; then fail "the new cluster took a write before its restore"; fi
# shellcheck disable=SC2086
cli --certs-dir "$dir/certs/new1" $restore

say "comparing"
revision=$(sed -n 's/.*"revision":"\([0-9]*\)".*/\1/p' "$dir/left")
cli kv list day/ --keys-only | awk 'NR > 1 { print $1 }' | sort >"$dir/there"
sort "$dir/acknowledged" | join -v 1 - "$dir/there" >"$dir/missing"
echo "$(acknowledged) writes were acknowledged, $(wc -l <"$dir/missing") of them are missing; n1 had everything up to revision $revision"
awk -v last="$revision" '$2 <= last { print; bad = 1 } END { exit bad }' "$dir/missing" || fail "these are missing although n1 had them"
[ "$(wc -l <"$dir/missing")" -lt 50 ] || fail "too many are missing"
say "done"
