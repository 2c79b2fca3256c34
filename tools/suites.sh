#!/usr/bin/env bash
# Lists and runs the test suites, benchmarks and demos. Call it through make, which documents and sets
# its variables:
#
#   make check; make nightly    run all suites of a tier, and print the outcome and time of each
#   make suite NAME='a b'       run suites; likewise make bench and make demo
#   make suite                  list them
set -euo pipefail
cd "$(dirname "$0")/.."

# The command of a row is the function KIND_NAME below. "check" needs only Go and, for the race
# detector, a C compiler. "manual" suites are parts or variants of others. The needs are programs in
# PATH, or "root". The times are rough, for two cores and a warm build cache.
table() {
	cat <<'END'
KIND   NAME            TIER     TIME  NEEDS                    DESCRIPTION
suite  full            check    3m    -                        the exhaustive tests, which go test skips or shortens
suite  lint            check    3m    -                        make lint
suite  race-short      check    5m    cc                       the most concurrent packages with the race detector
suite  scripts         check    2m    -                        all fault scripts in virtual time
suite  simulate-short  check    2m    -                        30 simulations of each kind
suite  modules         nightly  10m   -                        vet the nested modules, and check that they are tidy
suite  cross           nightly  3m    -                        compile for macOS, and the libraries for Windows
suite  examples        nightly  3m    curl,python3,node        the commands in README.md and docs
suite  python          nightly  1m    python3,protoc           the Python gRPC example
suite  console         nightly  2m    chromium                 the web console; saves screenshots in bin/console
suite  chart           nightly  1m    helm                     the rendered Helm chart
suite  alerts          nightly  1m    -                        the alerting rules and the Grafana dashboard
suite  openapi         nightly  5m    npm,python3              a generated TypeScript client, and Schemathesis
suite  host            nightly  1m    -                        an application that embeds a node: its global state, and memberlist
suite  backup          nightly  1m    cc                       backups to an S3-compatible server
suite  kvstore         nightly  1m    -                        the replicated example, under faults in virtual time
suite  own-server      nightly  15m   ip,nft                   the partition scripts on that example, and on five bugs in it
suite  tiering         nightly  1m    -                        the Parquet tiering example, killed after each step
suite  vitess          nightly  2m    -                        Vitess's conformance suite
suite  bench-smoke     nightly  2m    -                        the benchmark tools still work
suite  day             nightly  1m    -                        the operational procedures; one step needs root
suite  netns           nightly  1m    ip,nft                   three partition scripts in network namespaces
suite  shared-storage  nightly  2m    -                        the scripts with tablet servers on shared storage
suite  upgrades        nightly  2m    -                        upgrades and rollbacks during partitions (Linux)
suite  simulate        nightly  5m    -                        SEEDS simulations of each kind, or only that of SEED
suite  year            nightly  10m   -                        SEEDS years in the life of several tables, or only that of SEED
suite  model           nightly  4m    -                        the model checker with large bounds
suite  race            nightly  30m   cc                       all tests with the race detector
suite  mutants         nightly  1h    -                        the tests detect every bug in testdata/mutants
suite  fuzz            nightly  20m   -                        make fuzz
suite  workflows       nightly  1m    -                        the workflow files, with actionlint
suite  torture         nightly  6m    cc                       random faults for DURATION, with the race detector
suite  overload        nightly  10m   -                        attacks on three 1 GiB nodes for DURATION (Linux)
suite  slow-commands   nightly  10m   -                        search for slow commands for DURATION
suite  faults          nightly  20m   root                     crashes, power loss, disk faults and mixed versions
suite  interop         nightly  90m   javac,mvn,python3        Fluss, Kafka, Solr, Patroni (needs PostgreSQL) and others
suite  package         nightly  20m   root                     the release artifacts; uses Helm, dockerd and Compose
suite  kubernetes      nightly  20m   helm,kubectl             the Kubernetes guide; see test/e2e/kubernetes/run.sh
suite  simulate-nodes  manual   4m    -                        the simulations of node faults, membership and restores
suite  simulate-rows   manual   1m    -                        the simulations of replicating tablet servers
suite  interop-short   manual   5m    javac,mvn,python3        the quick part of interop
suite  buckets         manual   5m    javac,mvn                the part of interop that compares buckets with the lakes'
suite  jepsen          manual   10m   -                        make jepsen
suite  soak            manual   4h    -                        make soak
bench  go              -        30m   -                        the Go benchmarks
bench  peers           -        35m   java,mvn,nft             etcd and ZooKeeper; without FLAGS, updates bench/RESULTS.md
bench  report          -        1m    -                        regenerate the published results from bench/results.json
bench  scaling         -        10m   -                        growing clusters; updates docs/guides/scaling.md
bench  leases          -        1m    -                        10,000 tablet server leases
bench  failover        -        10m   -                        a tablet server failover among a million partitions
bench  buckets         -        3m    -                        10,000 replicated buckets on three tablet servers
bench  watchers        -        5m    -                        the cost and latency of watches
bench  overload        -        5m    -                        latencies during attacks at three rates, for DURATION each (Linux)
bench  zookeeper       -        4m    javac,mvn                the ZooKeeper listener, compared with ZooKeeper
bench  migrate         -        10m   javac,mvn                the pause of a live migration from ZooKeeper
demo   rescale         -        1m    -                        a rescale on a local cluster, and tiering to a lake
demo   fluss           -        3m    javac,mvn                Fluss and Flink SQL, while Stave's leader is killed
demo   flink           -        3m    javac,mvn                a rescale of a Paimon table under a running Flink job
demo   migrate         -        3m    javac,mvn                replace ZooKeeper under Fluss and Curator clients
END
}

# go_test_in MODULE ARGUMENT... runs go test. FLAGS is split into words on purpose, here and below.
go_test_in() {
	local module=$1
	shift
	go -C "$module" test -count=1 "$@" $FLAGS
}

# The suites build without the tags of `make build`, to share compiled packages with go test.
build() {
	go build -o bin/ ./cmd/stave ./cmd/stave-chaos
}

# Benchmarks, and tests that kill processes and simulate power loss, need a real disk.
use_disk() {
	export TMPDIR=/var/tmp
}

nested_modules=(bench examples/kvstore examples/tiering examples/vitess test/e2e test/interop tools)

# In Go 1.26, all timers of a synctest bubble share one race detector context, and two threads that
# fire timers at once can crash the detector (see go.dev/issue/78156). With -cpu 1, only one thread
# runs at a time. Races are still found, because the detector checks ordering and not timing.
race=(-race -cpu 1 -parallel 2)

suite_full() { tools/fulltests.sh $FLAGS; }
suite_lint() { make --no-print-directory lint; }
suite_fuzz() { make --no-print-directory fuzz; }
suite_workflows() { go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12; }
suite_day() { bash test/day.sh; }
suite_kubernetes() { test/e2e/kubernetes/run.sh; }
suite_examples() { go_test_in . ./test/repo -run 'TestExamples$' -examples; }
suite_model() { go_test_in . -timeout 30m -v ./test/model -full; }
suite_alerts() { go_test_in test/e2e ./alerts; }
suite_host() { go_test_in test/e2e ./host; }
suite_backup() { go_test_in test/e2e -race ./s3; }
suite_kvstore() { go_test_in examples/kvstore ./...; }
suite_tiering() { go_test_in examples/tiering ./...; }
suite_vitess() { go_test_in examples/vitess ./...; }
suite_buckets() { go_test_in test/interop -timeout 30m -v ./buckets; }

# The tests of these packages exercise nearly all others.
suite_race_short() {
	go_test_in . "${race[@]}" -vet=off -timeout 12m . ./client ./fsm/watch ./raftnode ./tablet \
		./internal/base/admission ./internal/consensus ./internal/consensus/raftnet ./internal/server ./internal/server/rpc
}

suite_race() {
	STAVE_FULL_TESTS=1 go_test_in . "${race[@]}" -timeout 30m ${PKGS:-./...}
}

suite_modules() {
	for module in "${nested_modules[@]}"; do
		go -C "$module" mod tidy -diff
		go -C "$module" vet ./...
	done
}

# Optimizations are off to save time.
suite_cross() {
	export CGO_ENABLED=0
	GOOS=darwin GOARCH=arm64 go build -gcflags=all='-N -l' ./...
	GOOS=windows GOARCH=amd64 go build -gcflags=all='-N -l' \
		. ./api/... ./catalog/... ./certs ./client ./routing/... ./s3backup ./stavetest ./tablet
}

suite_python() {
	go build -o bin/ ./cmd/stave ./examples/bucketkv
	STAVE_PYTHON=required examples/clients/python/run.sh
}

suite_console() {
	build
	go_test_in test/e2e ./browser
}

suite_chart() {
	helm lint --strict --quiet deploy/helm/stave
	go_test_in test/e2e ./chart
}

suite_openapi() {
	build
	test/openapi/run.sh
}

suite_package() {
	tools/dist.sh ${PLATFORMS:-}
	go_test_in test/e2e -timeout 30m -v ./packages
}

# The packages run one at a time, because each of them starts many JVMs.
suite_interop() {
	export STAVE_INTEROP_SUMMARY=$PWD/bin/interop.md
	printf '| Check | Stave | ZooKeeper |\n| --- | --- | --- |\n' >"$STAVE_INTEROP_SUMMARY"
	trap 'cat "$STAVE_INTEROP_SUMMARY"' EXIT
	go_test_in test/interop -p 1 -timeout 0 -v ./...
}

suite_interop_short() {
	go_test_in test/interop -p 1 -timeout 15m -v -short ./...
}

suite_scripts() {
	build
	bin/stave-chaos run testdata/scripts --net sim --seed "$SEED" --report "$REPORTS/scripts" $FLAGS
}

suite_jepsen() {
	build
	bin/stave-chaos run testdata/scripts/partition --net "$NET" --seed "$SEED" --report "$REPORTS/jepsen" $FLAGS
}

suite_netns() {
	build
	bin/stave-chaos run testdata/scripts/partition/{isolated_leader,one_way,slow_links}.txt \
		--net netns --parallel 3 --quiet --seed "$SEED" --report "$REPORTS/netns" $FLAGS
}

suite_own_server() {
	build
	go -C examples/kvstore build -o ../../bin/ .
	bin/stave-chaos run testdata/scripts/partition --table kv.rows --program "bin/kvstore $(cat examples/kvstore/chaos.args)" \
		--quiet --seed "$SEED" --report "$REPORTS/own-server"
	go_test_in examples/kvstore -timeout 15m -v -run TestChaosFindsBugs -chaos "$PWD/bin/stave-chaos"
}

# These scripts need processes, so the suite "scripts" skips them.
suite_shared_storage() {
	build
	bin/stave-chaos run $(grep -rlE '^cluster .* shared' testdata/scripts) \
		--net proxy --parallel 2 --seed "$SEED" --report "$REPORTS/shared-storage" $FLAGS
}

suite_upgrades() {
	build
	go build -tags stave_next -o bin/next/ ./cmd/stave ./cmd/stave-chaos
	bin/next/stave-chaos run testdata/scripts/upgrade --binary bin/stave --upgrade-binary bin/next/stave \
		--parallel 2 --seed "$SEED" --report "$REPORTS/upgrades" $FLAGS
}

simulate() {
	go_test_in . -timeout 0 -v ./cmd/internal/chaos/simulation -run "$1" -seed "$SEED" -seeds "$SEEDS" -keep "$REPORTS"
}

suite_simulate_nodes() { simulate 'TestSimulate$'; }
suite_simulate_rows() { simulate 'TestSimulateRows$'; }
suite_simulate_short() { SEEDS=30 suite_simulate; }

suite_simulate() {
	suite_simulate_nodes
	suite_simulate_rows
}

suite_year() {
	go_test_in . -timeout 0 ./test/lifecycle -seed "$SEED" -seeds "$SEEDS"
}

suite_soak() {
	build
	local chaos=bin/stave-chaos
	if [ "${RACE:-}" = 1 ]; then
		chaos=bin/stave-chaos-race
		go build -race -o $chaos ./cmd/stave-chaos
	fi

	use_disk
	$chaos random --heavy --net "$NET" --seed "$SEED" --duration "${DURATION:-4h}" --report "$REPORTS/soak" $FLAGS
}

suite_torture() {
	RACE=1 DURATION=${DURATION:-5m} suite_soak
}

suite_faults() {
	use_disk
	STAVE_FULL_TESTS=1 STAVE_FAULTS=1 go_test_in . -timeout 60m -v ./cmd/stave-chaos -run TestFaults_
}

suite_mutants() {
	STAVE_FULL_TESTS=1 go_test_in . -timeout 0 -v ./cmd/stave-chaos -run TestMutants -mutants
}

# Logs and profiles are saved in bin/_artifacts.
suite_overload() {
	use_disk
	go_test_in . -timeout 0 -v -artifacts -outputdir "$PWD/bin" ./test/overload -duration "${DURATION:-5m}"
}

suite_slow_commands() {
	GOMAXPROCS=1 go_test_in . -timeout 0 -v ./test/costfuzz -run TestSearch -duration "${DURATION:-5m}" -seed "$SEED"
}

build_benchmarks() {
	go build -o bin/ ./cmd/stave
	go -C bench build -o ../bin/ ./bareraft ./etcd ./cmd/bench
}

suite_bench_smoke() {
	build_benchmarks
	go_test_in bench ./...
	bin/bench peers -smoke -reps 1 -systems stave,etcd,stave-zookeeper
	bin/bench peers -smoke -reps 1 -systems bare -workloads write -callers 1
	bin/bench scaling -smoke -stave bin/stave
	bin/bench watchers -watchers 20 -idle 100 -duration 1s -rounds 1 -parts one,all,filtered,rounds,idle,stopped
	bin/bench failover -partitions 5000 -ttl 2s
	bin/bench buckets -buckets 100 -lagging 10 -idle 1s
	bin/bench leases -servers 100 -connections 1 -ttl 1s -duration 1s
}

bench_go() {
	go_test_in . -run '^$' -bench . -benchmem ${PKGS:-./...}
	go_test_in bench -run '^$' -bench . -benchmem ./...
}

bench_peers() {
	build_benchmarks
	rm -rf bin/zookeeper # it may contain another version
	mvn -B -q -f bench/zookeeper/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies \
		-DoutputDirectory="$PWD/bin/zookeeper"
	bin/bench peers -out bench $FLAGS
}

bench_scaling() {
	use_disk
	build_benchmarks
	bin/bench scaling -stave bin/stave $FLAGS
}

bench_buckets() {
	use_disk
	build_benchmarks
	bin/bench buckets $FLAGS
}

bench_leases() {
	use_disk
	build_benchmarks
	bin/bench leases $FLAGS
}

bench_failover() {
	use_disk
	build_benchmarks
	bin/bench failover -servers 6 $FLAGS
	bin/bench failover -servers 100 $FLAGS
}

bench_watchers() {
	use_disk
	build_benchmarks
	bin/bench watchers $FLAGS
}

bench_overload() {
	use_disk
	go_test_in . -timeout 0 -v ./test/overload -run TestLatency -latency -duration "${DURATION:-1m}"
}

bench_report() { go_test_in bench ./report -run TestPublished -update; }
bench_zookeeper() { go -C test/interop run ./cmd/bench-zookeeper $FLAGS; }
bench_migrate() { go -C test/interop run ./cmd/bench-migrate $FLAGS; }

demo_rescale() {
	bash test/demo.sh
	go -C examples/tiering build -o ../../bin/tiering .
	go build -o bin/ ./cmd/stave ./examples/bucketkv
	bash examples/tiering/demo.sh
}

demo_fluss() { go -C test/interop run ./cmd/demo fluss; }
demo_flink() { go -C test/interop run ./cmd/demo flink; }
demo_migrate() { go -C test/interop run ./cmd/demo migrate; }

# list KIND prints the rows of a kind.
list() {
	table | awk -v kind="$1" 'NR == 1 || $1 == kind' | cut -c 8-
}

# needs_of KIND NAME prints the needs of a row, or nothing if there is no such row.
needs_of() {
	table | awk -v kind="$1" -v name="$2" '$1 == kind && $2 == name { gsub(",", " ", $5); print $5 }'
}

is_available() {
	case $1 in
	-) true ;;
	root) [ "$(id -u)" = 0 ] ;;
	*) PATH=$PATH:/usr/sbin command -v "$1" >/dev/null ;;
	esac
}

# run_one KIND NAME runs a row. A missing need is a failure, so that a green tier has run everything.
run_one() {
	local kind=$1 name=$2
	for need in $(needs_of "$kind" "$name"); do
		if ! is_available "$need"; then
			echo "$kind $name needs $need" >&2
			exit 1
		fi
	done

	mkdir -p bin
	"${kind}_${name//-/_}"
}

# run_all KIND NAME... runs rows, continues after failures, and prints a summary.
run_all() {
	local kind=$1
	shift
	for name in "$@"; do
		if [ -z "$(needs_of "$kind" "$name")" ]; then
			echo "unknown $kind \"$name\", want one of:" >&2
			list "$kind" >&2
			exit 2
		fi
	done

	local summary=() status=0
	for name in "$@"; do
		echo "=== $kind $name"
		local start=$SECONDS outcome=ok
		# A new process, because bash ignores "set -e" in a function that is called in a condition.
		if ! tools/suites.sh one "$kind" "$name"; then
			outcome=FAIL
			status=1
		fi
		summary+=("$(printf '%-4s  %-15s %5d s' "$outcome" "$name" $((SECONDS - start)))")
	done

	printf '%s\n' "" "${summary[@]}"
	exit $status
}

if [ $# = 0 ] || [ -z "${REPORTS:-}" ]; then
	echo "run this script through make, for example: make suite NAME=scripts" >&2
	exit 2
fi

case $1 in
one)
	run_one "$2" "$3"
	;;
tier)
	run_all suite $(table | awk -v tier="$2" '$3 == tier { print $2 }')
	;;
*)
	if [ $# = 1 ]; then
		list "$1"
	else
		run_all "$@"
	fi
	;;
esac
