# Run all targets from the repository root. `make help` lists them.

GO       ?= go
TOOL     := $(GO) tool -modfile=tools/go.mod
LINT     := $(TOOL) golangci-lint
BUF      := $(TOOL) buf

export TMPDIR := $(shell tools/tmpdir.sh)
# Tests that kill processes and simulate power loss need a real disk.
ON_DISK := TMPDIR=/var/tmp

PKGS     ?= ./...
# Duration of each fuzz target, duration of torture, overload and slow-commands, and the random seed.
FUZZTIME ?= 10s
DURATION ?= 5m
SEED     ?= 1
# Number of simulation seeds, starting at SEED. The default is 1 if SEED is given.
SEEDS    ?= $(if $(findstring command,$(origin SEED)),1,100)
# Backend for jepsen and torture: sim (virtual time), proxy (processes) or netns (network namespaces).
NET      ?= proxy
# Directory for the reports of fault tests.
REPORTS  ?= $(CURDIR)/bin/reports

# Nested modules that depend on this one.
MODULES := $(patsubst %/go.mod,%,$(wildcard bench/go.mod test/e2e/go.mod test/interop/go.mod examples/*/go.mod))

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help build test test-full race race-short chaos jepsen jepsen-short upgrades scripts simulate simulate-nodes simulate-rows torture torture-short soak overload slow-commands mutants model faults fuzz golden api bench bench-peers bench-report bench-scaling bench-leases bench-failover bench-watchers bench-zookeeper bench-migrate bench-smoke lint fmt vet portable python tiering vitess alerts chart kubernetes backup host console interop interop-short buckets parallel check nightly cross dist package examples generate demo demo-fluss demo-flink demo-migrate day clean

##@ Develop

help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s:\n", sep, substr($$0, 5); sep = "\n" } /^[a-z-]+:.*## / { printf "  %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build bin/stave
	$(GO) build -o bin/stave ./cmd/stave

chaos: ## build bin/stave-chaos
	$(GO) build -o bin/stave-chaos ./cmd/stave-chaos

fmt: ## format all Go files
	$(LINT) fmt

lint: ## run the linters and check formatting
	$(LINT) run $(PKGS)

vet: ## vet the code behind build tags, which lint skips
	@tools/tags.sh | while read -r tag packages; do echo "$(GO) vet -tags $$tag $$packages"; $(GO) vet -tags $$tag $$packages || exit 1; done

PORTABLE := . ./api/... ./catalog/... ./certs ./client ./routing/... ./s3backup ./stavetest ./tablet

portable: ## check that the packages that applications import compile for Windows
	GOOS=windows GOARCH=amd64 CGO_ENABLED=0 $(GO) build -gcflags=all='-N -l' $(PORTABLE)

vet-modules: ## vet the nested modules
	@for m in $(MODULES); do (cd $$m && $(GO) vet ./...) || exit 1; done

generate: ## regenerate the Go code and the OpenAPI spec from the .proto files
	$(BUF) lint --config tools/buf.yaml
	$(BUF) generate --config tools/buf.yaml --template tools/buf.gen.yaml --output api
	@mkdir -p bin
	$(BUF) build --config tools/buf.yaml --as-file-descriptor-set --output bin/api.binpb
	cd tools && $(GO) run ./openapi ../bin/api.binpb ../internal/server/gateway/openapi.json
	$(BUF) lint --config tools/buf.examples.yaml
	$(BUF) generate --config tools/buf.examples.yaml --template tools/buf.examples.gen.yaml --output examples

golden: ## update the golden files; review the diff like code
	tools/golden.sh

api: ## update the baseline of the stable API in testdata/api; review the diff like code
	$(GO) test -count=1 ./test/repo -run 'TestAPI$$/Baseline' -update-api

demo: build ## demonstrate a rescale on a local cluster, and tiering to a lake
	bash test/demo.sh
	cd examples/tiering && $(GO) build -o ../../bin/tiering .
	$(GO) build -o bin/ ./examples/bucketkv ./examples/bucketkv-load
	bash examples/tiering/demo.sh

demo-fluss: ## run Fluss and Flink SQL on Stave, and kill Stave's leader (needs Java 17 and Maven)
	@cd test/interop && $(GO) run ./cmd/demo-fluss

demo-flink: ## rescale a Paimon table while a Flink job writes to it (needs Java 17 and Maven)
	@cd test/interop && $(GO) run ./cmd/demo-flink

demo-migrate: ## replace ZooKeeper while Fluss and Curator clients keep running (needs Java 17 and Maven)
	@cd test/interop && $(GO) run ./cmd/demo-migrate

clean: ## remove build output and the test cache
	rm -rf bin dist examples/flink/target
	$(GO) clean -testcache

##@ Test

check: test test-full lint vet build chart race-short parallel ## run everything that CI runs

# These targets are slow and rarely broken by a change that passes check.
NIGHTLY ?= cross portable vet-modules simulate alerts bench-smoke package race model mutants upgrades torture \
	overload slow-commands buckets openapi vitess host backup tiering kubernetes

nightly: ## run the checks that are too slow for CI, and list those that fail (hours)
	@failed=; for target in $(NIGHTLY); do \
		start=$$(date +%s); outcome=ok; $(MAKE) $$target || { outcome=FAIL; failed="$$failed $$target"; }; \
		echo "nightly: $$outcome $$target ($$(($$(date +%s) - start)) s)"; \
	done; [ -z "$$failed" ] || { echo "nightly: failed:$$failed"; exit 1; }

test: ## run the tests of the main module
	$(GO) test $(PKGS)

test-full: ## run the exhaustive and slow tests, which test skips or shortens
	tools/fulltests.sh

race fuzz golden faults mutants: export STAVE_FULL_TESTS = 1

# In Go 1.26, all timers of a synctest bubble share one race detector context, and two threads that
# fire timers at once can crash the detector (see go.dev/issue/78156). With -cpu 1, only one thread
# runs at a time. Races are still found, because the detector checks ordering and not timing.
RACE := -race -cpu 1 -parallel 2

race: ## run all tests with the race detector
	$(GO) test $(RACE) -timeout 30m $(PKGS)

# The packages with the most concurrency. Their tests exercise nearly all other packages; `make
# race` covers the rest.
RACED := . client internal/base/admission internal/consensus internal/consensus/raftnet raftnode internal/server internal/server/rpc tablet watch

race-short: ## run the quick tests of the most concurrent packages with the race detector
	$(GO) test $(RACE) -vet=off -timeout 12m $(RACED:%=./%)

fuzz: ## run each fuzz target for FUZZTIME
	tools/fuzz.sh $(FUZZTIME)

examples: ## run the shell, Python and JavaScript examples in README.md and docs
	$(GO) test -count=1 ./test/repo -run 'TestExamples$$' -examples

python: ## run the Python gRPC example against stave dev and a bucket server
	$(GO) build -o bin/stave ./cmd/stave
	$(GO) build -o bin/bucketkv ./examples/bucketkv
	examples/python/run.sh

tiering: ## test the Parquet tiering example, killing it after each step
	cd examples/tiering && $(GO) test -count=1 ./...

vitess: ## run Vitess's conformance suite on embedded nodes and on the ZooKeeper port
	cd examples/vitess && $(GO) test -count=1 ./...

openapi: build ## run a generated TypeScript client and Schemathesis against stave dev (needs npm and Python)
	test/openapi/run.sh

alerts: ## test the alerting rules and the Grafana dashboard
	cd test/e2e && $(GO) test -count=1 ./alerts

chart: ## validate the rendered Helm chart (needs Helm)
	helm lint --strict --quiet deploy/helm/stave
	cd test/e2e && $(GO) test -count=1 -vet=off -gcflags='k8s.io/...=-N -l' ./chart # optimizations are off to save time

kubernetes: ## run the commands of the Kubernetes guide against real pods; see test/e2e/kubernetes/run.sh
	test/e2e/kubernetes/run.sh

backup: ## test backups against an S3-compatible server
	cd test/e2e && $(GO) test -race ./s3

host: ## build and run an application that embeds a node and uses memberlist
	cd test/e2e && $(GO) test -count=1 ./host

console: build ## test the web console in Chromium; saves screenshots in bin/console
	cd test/e2e && $(GO) test -count=1 ./browser

# The packages run one at a time, because each of them starts many JVMs.
interop: ## test with Fluss, Kafka, Solr, Patroni and others (needs Java, Maven, Python and PostgreSQL)
	@mkdir -p bin; export STAVE_INTEROP_SUMMARY=$(CURDIR)/bin/interop.md; \
	printf '| Check | Stave | ZooKeeper |\n| --- | --- | --- |\n' >"$$STAVE_INTEROP_SUMMARY"; \
	(cd test/interop && $(GO) test -count=1 -p 1 -timeout 0 -v ./...); status=$$?; \
	echo; cat "$$STAVE_INTEROP_SUMMARY"; exit $$status

interop-short: ## run the subset of interop that CI runs
	cd test/interop && $(GO) test -count=1 -p 1 -timeout 15m -v -short ./...

buckets: ## compare the buckets of a million rows with Fluss, Paimon, Iceberg and Hudi (needs Java and Maven)
	cd test/interop && $(GO) test -count=1 -timeout 30m -v ./buckets

# torture-short, jepsen-short and day mostly wait, so the other targets run concurrently with them.
parallel: build chaos
	@$(MAKE) torture-short jepsen-short day >bin/waiting.log 2>&1 & waiting=$$!; \
	$(MAKE) SEEDS=30 scripts simulate examples python console interop-short; rest=$$?; \
	wait $$waiting || { cat bin/waiting.log; exit 1; }; grep -A1 -E '^(PASS|SKIP)' bin/waiting.log; exit $$rest

##@ Fault testing

jepsen: build chaos ## run the partition scripts on the backend NET, and print the path of the report
	bin/stave-chaos run testdata/scripts/partition --net $(NET) --seed $(SEED) --report $(REPORTS)/jepsen

# Exit code 3 means that nothing could run, and stave-chaos has printed why.
jepsen-short: build chaos ## run three partition scripts in network namespaces, or report why that is not possible
	@out=$$(bin/stave-chaos run $(patsubst %,testdata/scripts/partition/%.txt,isolated_leader one_way slow_links) \
		--net netns --parallel 3 --quiet --seed $(SEED) --report $(REPORTS)/jepsen-short 2>&1); status=$$?; \
	if [ $$status = 3 ]; then echo "SKIP  jepsen-short: $$out"; else echo "$$out"; exit $$status; fi

upgrades: build ## upgrade to a build with the next feature level and roll back, during partitions (Linux)
	$(GO) build -tags stave_next -o bin/next/ ./cmd/stave ./cmd/stave-chaos
	bin/next/stave-chaos run testdata/scripts/upgrade --binary bin/stave --upgrade-binary bin/next/stave \
		--parallel 2 --seed $(SEED) --report $(REPORTS)/upgrades

scripts: chaos ## run all fault scripts in virtual time
	bin/stave-chaos run testdata/scripts --net sim --seed $(SEED) --report $(REPORTS)/scripts

SIMULATE = $(GO) test -count=1 -timeout 0 ./cmd/internal/chaos/simulation -v -seed $(SEED) -seeds $(SEEDS) -keep $(REPORTS)

simulate: simulate-nodes simulate-rows ## run SEEDS random simulations of each kind, or only those for SEED

simulate-nodes: ## simulate node faults, membership changes and restores
	$(SIMULATE) -run 'TestSimulate$$'

simulate-rows: ## simulate replicating tablet servers, and check their rows
	$(SIMULATE) -run 'TestSimulateRows$$'

faults: ## test crashes, power loss, disk faults and mixed versions (root; 20 minutes)
	$(ON_DISK) STAVE_FAULTS=1 $(GO) test -count=1 -timeout 60m ./cmd/stave-chaos -run TestFaults_ -v

RANDOM_FAULTS = random --heavy --net $(NET) --seed $(SEED) --report $(REPORTS)/$@

torture: build ## inject random faults under heavy load for DURATION, with the race detector
	$(GO) build -race -o bin/stave-chaos-race ./cmd/stave-chaos
	$(ON_DISK) bin/stave-chaos-race $(RANDOM_FAULTS) --duration $(DURATION)

torture-short: build chaos ## run torture for one minute without the race detector
	$(ON_DISK) bin/stave-chaos $(RANDOM_FAULTS) --duration 1m

soak: DURATION = 4h
soak: build chaos ## run torture without the race detector, for four hours or DURATION
	$(ON_DISK) bin/stave-chaos $(RANDOM_FAULTS) --duration $(DURATION)

# Extra flags for overload, such as -attacks waiting,pin -follower.
OVERLOADFLAGS ?=

overload: ## overload three 1 GiB nodes for DURATION (Linux); saves logs and profiles in bin/_artifacts
	@mkdir -p bin
	$(ON_DISK) $(GO) test -count=1 -timeout 0 -v -artifacts -outputdir $(CURDIR)/bin ./test/overload -duration $(DURATION) $(OVERLOADFLAGS)

slow-commands: ## replay the slowest known commands at full size, and search for slower ones for DURATION
	GOMAXPROCS=1 $(GO) test -count=1 -timeout 0 -v ./test/costfuzz -run TestSearch -duration $(DURATION) -seed $(SEED)

mutants: ## check that the test suite detects every mutant in testdata/mutants
	$(GO) test -count=1 -timeout 0 ./cmd/stave-chaos -run TestMutants -v -mutants

model: ## model-check consensus and replication with large bounds (4 minutes on one core)
	$(GO) test -count=1 -timeout 30m ./test/model -v -full

day: ## run the operational procedures end to end (1 minute; one step needs root)
	bash test/day.sh

##@ Benchmarks

bench: ## run the Go benchmarks
	$(GO) test -run '^$$' -bench . -benchmem $(PKGS)
	@for m in $(MODULES); do (cd $$m && $(GO) test -run '^$$' -bench . -benchmem ./...) || exit 1; done

# Extra flags for bench-peers, such as -workloads write,slow-write. See bin/peers -help. Only a complete
# run with the default settings updates the published results; any other run only prints its results.
PEERFLAGS ?=
# Extra flags for bench-watchers, such as -parts one,idle.
WATCHFLAGS ?=

bench-programs:
	$(GO) build -o bin/stave ./cmd/stave
	cd bench && $(GO) build -o ../bin/ ./bareraft ./etcd ./cmd/...

bin/zookeeper: bench/zookeeper/pom.xml
	rm -rf $@
	mvn -B -q -f $< org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=$(CURDIR)/$@

bench-peers: bench-programs bin/zookeeper ## compare with etcd and ZooKeeper; updates bench/RESULTS.md (35 minutes; needs Java, Maven and nftables)
	bin/peers -out bench $(PEERFLAGS)

bench-report: ## regenerate bench/RESULTS.md, its charts and the README's table from bench/results.json
	cd bench && $(GO) test -count=1 ./report -run TestPublished -update

bench-scaling: bench-programs ## measure clusters of increasing size; updates docs/guides/scaling.md (10 minutes)
	bin/scaling -stave bin/stave

bench-leases: bench-programs ## measure the cost of 10,000 tablet server leases (1 minute)
	bin/leases

# Extra flags for bench-failover, such as -partitions 10000000 -buckets 1 -group 64.
FAILOVERFLAGS ?=

bench-failover: bench-programs ## measure a tablet server failover among a million partitions (10 minutes)
	bin/failover -servers 6 $(FAILOVERFLAGS)
	bin/failover -servers 100 $(FAILOVERFLAGS)

bench-watchers: bench-programs ## measure the cost and latency of watches (5 minutes)
	bin/watchers $(WATCHFLAGS)

# Extra flags for bench-zookeeper, such as -sessions 100 -rounds 1.
ZOOKEEPERFLAGS ?=

bench-zookeeper: ## compare the ZooKeeper listener with ZooKeeper (4 minutes; needs Java and Maven)
	cd test/interop && $(GO) run ./cmd/bench-zookeeper $(ZOOKEEPERFLAGS)

# Extra flags for bench-migrate, such as -znodes 1000 -rounds 1.
MIGRATEFLAGS ?=

bench-migrate: ## measure the pause of a live migration from ZooKeeper (10 minutes; needs Java and Maven)
	cd test/interop && $(GO) run ./cmd/bench-migrate $(MIGRATEFLAGS)

bench-smoke: bench-programs ## check that the benchmark tools still work (2 minutes)
	cd bench && $(GO) test ./cluster ./cmd/... ./load ./report ./scaling ./slowsync ./workload
	bin/peers -smoke -reps 1 -systems stave,etcd,stave-zookeeper
	bin/peers -smoke -reps 1 -systems bare -workloads write -callers 1
	bin/scaling -smoke -stave bin/stave
	bin/watchers -watchers 20 -idle 100 -duration 1s -rounds 1 -parts one,all,filtered,rounds,idle,stopped
	bin/failover -partitions 5000 -ttl 2s
	bin/leases -servers 100 -connections 1 -ttl 1s -duration 1s

##@ Release

cross: ## cross-compile for the other supported platforms
	GOOS=darwin GOARCH=arm64 CGO_ENABLED=0 $(GO) build -gcflags=all='-N -l' ./... # optimizations are off to save time

# Platforms for dist, such as linux/amd64. The default is all of them.
PLATFORMS ?=

dist: ## build the binaries, Debian packages, image, chart, SBOM and checksums into dist/
	tools/dist.sh $(PLATFORMS)

package: dist ## test the release artifacts and the Compose file (root; needs dockerd and Compose)
	cd test/e2e && $(GO) test -count=1 -timeout 30m -v ./packages
