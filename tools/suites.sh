#!/usr/bin/env bash
# Lists and runs the test suites, benchmarks and demos. Call it through make, which documents and sets
# its variables:
#
#   make check                  run the suite "check", which is the first tier
#   make nightly                run all other suites
#   make suite NAME='a b'       run suites; likewise make bench and make demo
#   make suite                  list them
#
# A suite groups the tests that have the same needs. FLAGS goes to stave-chaos in the suites
# simulate, pairs, replay and chaos, and to go test in the other nightly suites, where -run and -short select tests.
set -euo pipefail
cd "$(dirname "$0")/.."

# The command of a row is the function KIND_NAME below. The needs are programs in PATH, or "root".
# The times are rough, for two cores and a warm build cache.
table() {
	cat <<'END'
KIND   NAME       TIME  NEEDS                                  DESCRIPTION
suite  check      20m   cc,git,node                            exhaustive tests, compatibility, lint, other platforms, some packages with the race detector, scripts, 30 simulations
suite  race       30m   cc                                     all tests of the concurrent packages, or of PKGS, with the race detector
suite  simulate   15m   -                                      SEEDS simulations of nodes and of tablet servers, or only those of SEED
suite  pairs      10m   -                                      500 simulations of tablet servers, with each operator action during each ongoing state
suite  replay     15m   -                                      20 simulations of each kind and the partition scripts repeat three times on a busy machine
suite  yields     20m   -                                      the tests of the main module, or of PKGS, with the goroutines in the order of SEED
suite  model      20m   -                                      the model checker with large bounds, and SEEDS years in the life of tables
suite  mutants    15m   -                                      the tests detect every bug in testdata/mutants
suite  fuzz       20m   -                                      make fuzz
suite  overload   20m   -                                      attacks on three 1 GiB nodes (Linux), and a search for slow commands, for DURATION each
suite  modules    20m   cc,promtool                            the nested modules and the workflow files
suite  chaos      25m   cc,ip,nft                              fault scripts on processes, and random faults with the race detector for DURATION
suite  faults     15m   root                                   crashes, power loss, disk faults, mixed versions, the operational procedures and the demo
suite  upgrade    10m   git                                    a rolling upgrade from the last release, and the migration of older directories
suite  examples   10m   chromium,curl,node,npm,protoc,python3  the documentation and its site, generated clients and the web console
suite  deploy     40m   root,helm,kubectl                      the Helm chart, the release artifacts (uses dockerd and Compose) and Kubernetes
suite  interop    90m   javac,mvn,python3                      Fluss, Kafka, Solr, Patroni (needs PostgreSQL) and others, or only PKGS of test/interop
bench  go         30m   -                                      the Go benchmarks
bench  peers      35m   java,mvn,nft                           etcd and ZooKeeper; without FLAGS, updates bench/RESULTS.md
bench  fleet      40m   java,mvn,taskset                       thousands of clients during faults and overload, with etcd and ZooKeeper
bench  release    5m    git                                    the CPU time of writes, in turns with the last release
bench  report     1m    -                                      regenerate the published results from bench/results.json
bench  scaling    20m   -                                      growing clusters; updates docs/reference/scaling.md
bench  features   5m    -                                      each feature through the CLI, HTTP and the Go clients, at a usual size and at ten times that
bench  failover   20m   javac,mvn                              the crash, return and drain of a tablet server, with Kafka
bench  reshard    40m   -                                      reshards of up to ten million rows on three kvstore processes, with a kill -9
bench  overload   5m    -                                      latencies during attacks at three rates, for DURATION each (Linux)
bench  migrate    10m   javac,mvn                              the pause of a live migration from ZooKeeper
demo   rescale    1m    -                                      a rescale on a local cluster, and tiering to a lake
demo   fluss      3m    javac,mvn                              Fluss and Flink SQL, while Stave's leader is killed
demo   flink      3m    javac,mvn                              a rescale of a Paimon table under a running Flink job
demo   migrate    3m    javac,mvn                              replace ZooKeeper under Fluss and Curator clients
END
}

# run_isolated COMMAND... runs a command in a subshell, and sets outcome to "ok" or "FAIL". It must not
# be called in a condition, where bash ignores "set -e" even in subshells.
run_isolated() {
	set +e
	(
		set -e
		"$@"
	)
	local status=$?
	set -e

	outcome=ok
	if [ $status != 0 ]; then
		outcome=FAIL
	fi
}

# copy_output FILE COMMAND... runs a command, and also writes its output to a file.
copy_output() {
	local file=$1
	shift
	"$@" 2>&1 | tee "$file"
}

# print_failures FILE prints the first failures that go test or stave-chaos has reported, each with its next line.
print_failures() {
	awk '/^ *(--- )?FAIL/ { left = 2 } left-- > 0 && lines++ < 10 { print "                 " substr($0, 1, 400) }' "$1"
}

# step COMMAND... runs one step of a suite, and records its outcome. If it fails, the suite fails, but
# the later steps still run. The summary repeats the failures, because a CI log may be cut.
step() {
	echo "--- $*"
	local start=$SECONDS output
	output=$(mktemp)
	run_isolated copy_output "$output" "$@"

	printf '%-4s  %5d s    %s\n' "$outcome" $((SECONDS - start)) "$*" >>"$steps"
	if [ "$outcome" = FAIL ]; then
		print_failures "$output" >>"$steps"
	fi
	rm "$output"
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

nested_modules=(bench examples/kvstore examples/tiering test/e2e test/interop test/vitess tools)

# With -cpu 1, each core tests its own package. Races are still found, because the detector checks
# ordering and not timing.
race=(-race -cpu 1 -parallel 2)

# chaos ARGUMENT... builds and runs stave-chaos.
chaos() {
	build
	bin/stave-chaos "$@" $FLAGS
}

# simulate ARGUMENT... builds stave-chaos so that a seed determines a run, and runs it in virtual time.
simulate() {
	go build -overlay="$(go run ./cmd/simruntime)" -o bin/sim/ ./cmd/stave-chaos
	bin/sim/stave-chaos "$@" --net sim --seed "$SEED" $FLAGS
}

# The race detector runs on the quick tests of the most concurrent packages. The suite "race" has the rest.
suite_check() {
	step tools/fulltests.sh $FLAGS
	STAVE_COMPAT=1 step go_test_in . ./test/compat/api ./test/compat/stored
	step go_test_in . "${race[@]}" -vet=off -timeout 20m ./tablet . ./client/... ./fsm/watch ./raftnode/... \
		./internal/base/admission ./internal/consensus ./internal/consensus/raftnet ./internal/server/rpc

	step make --no-print-directory lint
	step cross_compile darwin arm64 ./...
	step cross_compile windows amd64 . ./api/... ./catalog/... ./certs ./client ./cmd/stave ./routing/... ./s3backup ./stavetest ./tablet

	step simulate run testdata/scripts --report "$REPORTS/scripts"
	SEEDS=30 suite_simulate
	repeat_seeds 1
}

# concurrent_packages prints the packages in which the race detector can find something: those whose code or
# tests start a goroutine, and those whose tests link a node or a client.
concurrent_packages() {
	local starts_goroutine='^\s*go [[:alpha:](]|\.Go\(|AfterFunc\(|httptest\.New'
	local links_cluster='/stave/(client|internal/consensus) '

	go list -test -f '{{.ImportPath}} {{.Dir}} {{join .Deps " "}} ' ./... | grep -E '^[^ ]+\.test ' |
		while read -r binary dir dependencies; do
			if grep -qE "$starts_goroutine" "$dir"/*.go || [[ " $dependencies " =~ $links_cluster ]]; then
				echo "${binary%.test}"
			fi
		done
}

# Package tablet takes longest. It starts first, so that the other packages use the other cores meanwhile.
suite_race() {
	export STAVE_FULL_TESTS=1
	step go_test_in . "${race[@]}" -vet=off -timeout 1h ${PKGS:-./tablet $(concurrent_packages)}
	if [[ ${PKGS:-./tablet} = *./tablet* ]]; then
		step go_test_in . "${race[@]}" -vet=off -timeout 1h ./tablet -push
	fi
}

suite_simulate() {
	step simulate random --seeds "$SEEDS" --quiet --report "$REPORTS/nodes"
	step simulate random --tablets 3,4 --seeds "$SEEDS" --quiet --report "$REPORTS/rows"
}

suite_pairs() {
	simulate random --tablets 3,4 --seeds 500 --all-pairs --quiet --report "$REPORTS/pairs"
}

# repeat_seeds N ARGUMENT... fails unless N seeds of each kind have the same history three times.
repeat_seeds() {
	step simulate random --nodes 5 --repeat 3 --seeds "$@" --report "$REPORTS/replay-nodes"
	step simulate random --tablets 3,4 --repeat 3 --seeds "$@" --report "$REPORTS/replay-rows"
}

# The runs keep each other's processors busy.
suite_replay() {
	local parallel=$((4 * $(getconf _NPROCESSORS_ONLN)))
	repeat_seeds 20 --parallel $parallel
	step simulate run testdata/scripts/partition --repeat 3 --parallel $parallel --report "$REPORTS/replay-scripts"
}

suite_yields() {
	SIMRUNTIME_SEED=$SEED go_test_in . -overlay="$(go run ./cmd/simruntime)" -timeout 30m ${PKGS:-./...}
}

suite_model() {
	step go_test_in . -timeout 30m -v ./test/model -full
	step go_test_in . -timeout 0 ./test/lifecycle -seed "$SEED" -seeds "$SEEDS"
}

suite_mutants() {
	STAVE_FULL_TESTS=1 go_test_in . -timeout 0 -v ./cmd/stave-chaos -run TestMutants -mutants
}

suite_fuzz() {
	make --no-print-directory fuzz
}

# The logs and profiles of the attacked nodes are saved in bin/_artifacts.
suite_overload() {
	local duration=${DURATION:-5m}
	GOMAXPROCS=1 step go_test_in . -timeout 0 -v ./test/costfuzz -run TestSearch -duration "$duration" -seed "$SEED"

	use_disk
	step go_test_in . -timeout 0 -v -artifacts -outputdir "$PWD/bin" ./test/overload -duration "$duration"
}

suite_modules() {
	for module in "${nested_modules[@]}"; do
		step go -C "$module" mod tidy -diff
		step go -C "$module" vet ./...
	done

	step go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

	for module in bench examples/kvstore examples/tiering test/vitess; do
		step go_test_in "$module" ./...
	done
	step go_test_in test/e2e ./alerts ./host
	step go_test_in test/e2e -race ./s3
	step smoke_test_benchmarks
}

# cross_compile OS ARCHITECTURE PACKAGE... compiles without optimizations, debug information or linking, to save time.
cross_compile() {
	CGO_ENABLED=0 GOOS=$1 GOARCH=$2 go build -gcflags=all='-N -l -dwarf=false' "${@:3}"
}

smoke_test_benchmarks() {
	build_benchmarks
	bin/bench peers -smoke -reps 1 -systems stave,etcd,stave-zookeeper
	bin/bench peers -smoke -reps 1 -systems bare -workloads write -callers 1
	bin/bench fleet -systems stave,stave-zookeeper -scenarios crash -clients 50 -rate 50 -duration 3s
	bin/bench scaling -smoke -stave bin/stave
	bin/bench failover -partitions 5000 -ttl 2s
	go -C examples/kvstore build -o ../../bin/ .
	bin/bench reshard -rows 2000 -kill-rows 100000
}

suite_chaos() {
	step chaos run testdata/scripts/partition/{isolated_leader,one_way,slow_links}.txt \
		--net netns --parallel 3 --quiet --seed "$SEED" --report "$REPORTS/netns"

	# The scripts with shared storage need processes, so the suite "check" skips them.
	step chaos run $(grep -rlE '^cluster .* shared' testdata/scripts) \
		--net proxy --parallel 2 --seed "$SEED" --report "$REPORTS/shared-storage"

	step run_upgrade_scripts
	step run_scripts_on_kvstore
	step find_bugs_in_kvstore
	step make --no-print-directory soak RACE=1 DURATION="${DURATION:-5m}"
}

run_upgrade_scripts() {
	build
	go build -tags stave_next -o bin/next/ ./cmd/stave ./cmd/stave-chaos
	bin/next/stave-chaos run testdata/scripts/upgrade --binary bin/stave --upgrade-binary bin/next/stave \
		--parallel 2 --seed "$SEED" --report "$REPORTS/upgrades" $FLAGS
}

run_scripts_on_kvstore() {
	go -C examples/kvstore build -o ../../bin/ .
	chaos run testdata/scripts/partition --table kv.rows --program "bin/kvstore $(cat examples/kvstore/chaos.args)" \
		--quiet --seed "$SEED" --report "$REPORTS/own-server"
}

# FLAGS is meant for stave-chaos in this suite.
find_bugs_in_kvstore() {
	build
	FLAGS='' go_test_in examples/kvstore -timeout 25m -v -run TestChaosFindsBugs -chaos "$PWD/bin/stave-chaos"
}

suite_faults() {
	step bash test/day.sh
	step go_test_in . -timeout 30m -v ./cmd/internal/demo -run TestDemo_SurvivesItsFaults -soak 30m

	use_disk
	STAVE_FULL_TESTS=1 STAVE_FAULTS=1 step go_test_in . -timeout 60m -v ./cmd/stave-chaos -run TestFaults_
	STAVE_FAULTS=1 step go_test_in examples/kvstore -v -run TestFaults_
}

# The tests build the releases from git.
suite_upgrade() {
	STAVE_COMPAT=1 step go_test_in . -p 1 -timeout 30m -v ./test/compat/upgrade ./test/compat/migrate
	step go_test_in . -tags stave_failpoints ./internal/consensus -run Migrate
}

suite_examples() {
	step go_test_in . ./test/repo -run 'TestExamples$' -examples
	step tools/site/build.sh

	go build -o bin/ ./cmd/stave ./cmd/stave-chaos ./examples/sharedlog/cmd/sharedlog
	STAVE_PYTHON=required step examples/clients/python/run.sh
	step test/openapi/run.sh
	step go_test_in test/e2e ./browser
}

suite_deploy() {
	step helm lint --strict --quiet deploy/helm/stave
	step go_test_in test/e2e ./chart
	step test_release_artifacts
	step test/e2e/kubernetes/run.sh
}

test_release_artifacts() {
	tools/dist.sh ${PLATFORMS:-}
	go_test_in test/e2e -timeout 30m -v ./packages
}

# The packages run one at a time, because each of them starts many JVMs.
suite_interop() {
	export STAVE_INTEROP_SUMMARY=$PWD/bin/interop.md
	printf '| Check | Stave | ZooKeeper |\n| --- | --- | --- |\n' >"$STAVE_INTEROP_SUMMARY"
	trap 'cat "$STAVE_INTEROP_SUMMARY"' EXIT
	go_test_in test/interop -p 1 -timeout 0 -v ${PKGS:-./...}
}

build_benchmarks() {
	go build -o bin/ ./cmd/stave
	go -C bench build -o ../bin/ ./bareraft ./etcd ./cmd/bench
}

bench_go() {
	go_test_in . -run '^$' -bench . -benchmem ${PKGS:-./...}
	go_test_in bench -run '^$' -bench . -benchmem ./...
}

# fetch_jars NAME copies the dependencies of bench/NAME/pom.xml to bin/NAME.
fetch_jars() {
	rm -rf "bin/${1:?}" # it may contain another version
	mvn -B -q -f "bench/$1/pom.xml" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
		-DoutputDirectory="$PWD/bin/$1"
}

bench_peers() {
	build_benchmarks
	fetch_jars zookeeper
	bin/bench peers -out bench $FLAGS
}

bench_release() {
	local commit
	commit=$(awk '/^[0-9a-f]/ { last = $1 } END { print last }' RELEASES)
	rm -rf bin/release
	mkdir -p bin/release
	git archive "$commit" | tar -x -C bin/release
	go -C bin/release build -buildvcs=false -o ../stave-release ./cmd/stave
	rm -rf bin/release

	go build -o bin/ ./cmd/stave
	go -C bench build -o ../bin/ ./cmd/bench
	bin/bench peers -baseline bin/stave-release -systems stave -workloads write,write-clients -callers 1,256 -reps 9 $FLAGS
}

bench_fleet() {
	build_benchmarks
	fetch_jars zookeeper
	bin/bench fleet $FLAGS
}

bench_scaling() {
	use_disk
	build_benchmarks
	bin/bench scaling -stave bin/stave $FLAGS
}

bench_features() {
	use_disk
	build_benchmarks
	bin/bench features $FLAGS
}

bench_reshard() {
	use_disk
	build_benchmarks
	go -C examples/kvstore build -o ../../bin/ .
	bin/bench reshard $FLAGS
}

bench_failover() {
	use_disk
	build_benchmarks
	fetch_jars kafka
	javac -proc:none -cp 'bin/kafka/*' -d bin/kafka bench/kafka/*.java
	bin/bench failover -kafka bin/kafka -partitions 100000 -buckets 4 $FLAGS
	bin/bench failover -kafka bin/kafka -partitions 1600 -buckets 256 $FLAGS
	bin/bench failover -servers 100 $FLAGS
	bin/bench failover -replog -partitions 10000 $FLAGS
}

bench_overload() {
	use_disk
	go_test_in . -timeout 0 -v ./test/overload -run TestLatency -latency -duration "${DURATION:-1m}"
}

bench_report() { go_test_in bench ./report -run TestPublished -update; }
bench_migrate() { go -C test/interop run ./cmd/bench-migrate $FLAGS; }

demo_rescale() {
	bash test/demo.sh
	go -C examples/tiering build -o ../../bin/tiering .
	go build -o bin/ ./cmd/stave ./examples/sharedlog/cmd/sharedlog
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
	table | awk -v kind="$1" -v name="$2" '$1 == kind && $2 == name { gsub(",", " ", $4); print $4 }'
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
	"${kind}_$name"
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

	steps=$(mktemp)
	trap 'rm -f "$steps"' EXIT

	local summary=() status=0
	for name in "$@"; do
		echo "=== $kind $name"
		local start=$SECONDS
		: >"$steps"
		run_isolated run_one "$kind" "$name"
		if [ "$outcome" = FAIL ] || grep -q '^FAIL' "$steps"; then
			outcome=FAIL
			status=1
		fi
		summary+=("$(printf '%-4s  %5d s  %s\n' "$outcome" $((SECONDS - start)) "$name" | cat - "$steps")")
	done

	printf '%s\n' "" "${summary[@]}"
	exit $status
}

if [ $# = 0 ] || [ -z "${REPORTS:-}" ]; then
	echo "run this script through make, for example: make suite NAME=simulate" >&2
	exit 2
fi

if [ "$1" = nightly ]; then
	run_all suite $(table | awk '$1 == "suite" && $2 != "check" { print $2 }')
elif [ $# = 1 ]; then
	list "$1"
else
	run_all "$@"
fi
