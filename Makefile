# Every target is run from the root of the repository. `make help` lists them.

GO       ?= go
TOOL     := $(GO) tool -modfile=tools/go.mod
LINT     := $(TOOL) golangci-lint
BUF      := $(TOOL) buf

export TMPDIR := $(shell tools/tmpdir.sh)
# Processes that are killed and lose power wait for a real disk.
ON_DISK := TMPDIR=/var/tmp

PKGS     ?= ./...
# How long each fuzz target, torture and overload run, and the seed to repeat.
FUZZTIME ?= 10s
DURATION ?= 5m
SEED     ?= 1
# How many random histories are made, from SEED on; one if a seed is named.
SEEDS    ?= $(if $(findstring command,$(origin SEED)),1,100)
# What scripts run on: sim (virtual time), proc (real processes) or both.
RUNNER   ?= sim
# Where failing runs leave their histories.
KEEP     ?= $(CURDIR)/bin/histories

# Modules of their own that use packages of this one.
MODULES := $(patsubst %/go.mod,%,$(wildcard bench/go.mod test/e2e/go.mod examples/*/go.mod))

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help build test race race-short scripts simulate torture torture-short soak overload mutants model faults fuzz golden bench bench-peers bench-scaling bench-leases bench-watchers bench-smoke lint fmt vet python tiering alerts backup console parallel check nightly cross dist package examples generate demo day clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build the stave program into bin/
	$(GO) build -o bin/stave ./cmd/stave

test: ## run all tests of the main module (three to four minutes on two cores)
	$(GO) test $(PKGS)

# In Go 1.26, all timers of a synctest bubble share one race detector context, and two threads that
# fire timers at once can crash the detector (see go.dev/issue/78156). With -cpu 1, only one thread
# runs at a time. Races are still found, because the detector checks ordering and not timing.
RACE := -race -cpu 1 -parallel 2

race: ## run all tests under the race detector
	$(GO) test $(RACE) -timeout 30m $(PKGS)

# The packages in which most runs concurrently. Their tests use nearly all of the others; `make race`
# runs the rest.
RACED := . client internal/admission internal/consensus internal/consensus/raftnet raftnode internal/server tablet watch

race-short: ## run the tests of what runs concurrently under the race detector, with fewer random cases
	$(GO) test $(RACE) -short -vet=off -timeout 12m $(RACED:%=./%)

scripts: ## run testdata/scripts in virtual time, or with RUNNER=proc against processes
	$(GO) test -count=1 -timeout 30m ./test/jepsen -run 'TestScripts$$' -runner $(RUNNER) -seed $(SEED) -keep $(KEEP)

simulate: ## make SEEDS random histories in virtual time, or the one of SEED
	$(GO) test -count=1 -timeout 0 ./test/simulation -run 'TestSimulate$$' -v -seed $(SEED) -seeds $(SEEDS) -keep $(KEEP)

faults: ## run processes under kills, lost power and faulty disks, of two versions (root; 20 minutes)
	$(ON_DISK) STAVE_FAULTS=1 $(GO) test -count=1 -timeout 60m ./test/jepsen -run TestFaults_ -v

torture: ## run random faults against processes for DURATION, with SEED
	$(ON_DISK) $(GO) test -race -count=1 -timeout 0 ./test/jepsen -run 'TestTorture$$' -v -torture $(DURATION) -seed $(SEED) -keep $(KEEP)

torture-short: ## a minute of torture without the race detector, always with one seed
	$(ON_DISK) $(GO) test -count=1 -timeout 10m ./test/jepsen -run 'TestTorture$$' -v -torture 1m -seed 1 -keep $(KEEP)

soak: ## torture for four hours, without the race detector
	$(ON_DISK) $(GO) test -count=1 -timeout 0 ./test/jepsen -run 'TestTorture$$' -v -torture 4h -seed $(SEED) -keep $(KEEP)

# What overload passes on, as -attacks waiting,pin -follower.
OVERLOADFLAGS ?=

overload: ## attack three nodes of 1 GiB for DURATION (Linux); logs and profiles in bin/_artifacts
	@mkdir -p bin
	$(ON_DISK) $(GO) test -count=1 -timeout 0 -v -artifacts -outputdir $(CURDIR)/bin ./test/overload -duration $(DURATION) $(OVERLOADFLAGS)

mutants: ## plant each bug of testdata/mutants and show that the suite finds it
	$(GO) test -count=1 -timeout 0 ./test/jepsen -run 'TestMutants$$' -v -mutants

model: ## check the rules of consensus in every order of events, within bounds (two minutes of one core)
	$(GO) test -count=1 -timeout 30m ./test/model -v -full

fuzz: ## run every fuzz target for FUZZTIME
	tools/fuzz.sh $(FUZZTIME)

golden: ## rewrite the golden files; review the difference like code
	tools/golden.sh

bench: ## run the Go benchmarks
	$(GO) test -run '^$$' -bench . -benchmem $(PKGS)
	@for m in $(MODULES); do (cd $$m && $(GO) test -run '^$$' -bench . -benchmem ./...) || exit 1; done

# What bench-peers passes on, as -workloads a,b -reps 2.
PEERFLAGS ?=
# What bench-watchers passes on, as -parts one,idle.
WATCHFLAGS ?=

bench-programs:
	$(GO) build -o bin/stave ./cmd/stave
	cd bench && $(GO) build -o ../bin/etcd ./etcd && for p in leases peers scaling watchers; do $(GO) build -o ../bin/$$p ./cmd/$$p || exit 1; done

bench-peers: bench-programs ## measure alongside etcd and ZooKeeper; writes bench/RESULTS.md
	bench/install.sh
	bin/peers -stave bin/stave -etcd bin/etcd -out bench $(PEERFLAGS)

bench-scaling: bench-programs ## measure clusters that grow; writes docs/SCALING.md (10 minutes)
	bin/scaling -stave bin/stave

bench-leases: bench-programs ## measure what the leases of 10,000 tablet servers cost (1 minute)
	bin/leases

bench-watchers: bench-programs ## measure what watches cost and how soon they tell (5 minutes)
	bin/watchers $(WATCHFLAGS)

bench-smoke: bench-programs ## show in a minute that the programs that measure still work
	bin/peers -smoke -reps 1 -systems stave,etcd -stave bin/stave -etcd bin/etcd
	bin/scaling -smoke -stave bin/stave
	bin/watchers -watchers 20 -idle 100 -duration 1s -rounds 1 -parts one,all,filtered,idle,stopped
	bin/leases -servers 100 -connections 1 -ttl 1s -duration 1s

lint: ## run the linters and check the formatting
	$(LINT) run $(PKGS)

fmt: ## format all Go files
	$(LINT) fmt

vet: ## check what lint does not: that code behind build tags compiles, and other modules
	@tools/tags.sh | while read -r tag packages; do echo "$(GO) vet -tags $$tag $$packages"; $(GO) vet -tags $$tag $$packages || exit 1; done
	@for m in $(MODULES); do (cd $$m && $(GO) vet $$($(GO) list ./... | grep -v /bench/etcd$$)) || exit 1; done # etcd's server takes minutes to compile

cross: ## build for the other supported systems
	GOOS=darwin GOARCH=arm64 CGO_ENABLED=0 $(GO) build -gcflags=all='-N -l' ./... # without optimising, which takes longer

examples: ## run the shell examples of README.md and docs, and the first steps in Python and JavaScript
	$(GO) test -count=1 ./test/repo -run 'TestExamples$$' -examples

dist: ## build a release into dist/: programs, Debian packages, checksums
	tools/dist.sh

package: dist ## install the Debian package, play the Kubernetes manifests (root)
	cd test/e2e && $(GO) test -count=1 -v ./packages

python: ## run the Python example of gRPC against stave dev and a server of buckets
	$(GO) build -o bin/stave ./cmd/stave
	$(GO) build -o bin/bucketkv ./examples/bucketkv
	examples/python/run.sh

tiering: ## copy a table into Parquet files, killed at every step
	cd examples/tiering && $(GO) test -count=1 ./...

check: test lint vet build race-short parallel ## everything CI runs

# Slow, and seldom broken by a change that passes check.
nightly: cross alerts bench-smoke package race model mutants torture overload ## run what check has no time for (hours)

alerts: ## evaluate the alerts on what clusters report, and check the dashboard
	cd test/e2e && $(GO) test ./alerts

backup: ## make backups on a server that speaks S3
	cd test/e2e && $(GO) test -race ./s3

console: build ## drive the web console in Chromium, against a cluster with 10,000 partitions; pictures in bin/console
	cd test/e2e && $(GO) test -count=1 ./browser

# Torture and the day mostly wait for their faults to end, so the rest runs at the same time.
parallel:
	@mkdir -p bin; $(MAKE) torture-short day >bin/waiting.log 2>&1 & waiting=$$!; \
	$(MAKE) scripts simulate examples backup python tiering console; rest=$$?; \
	wait $$waiting || { cat bin/waiting.log; exit 1; }; grep -A7 'calls ' bin/waiting.log; exit $$rest

generate: ## write the generated Go of api and examples next to its .proto files
	$(BUF) lint --config tools/buf.yaml
	$(BUF) generate --config tools/buf.yaml --template tools/buf.gen.yaml --output api
	$(BUF) generate --config tools/buf.yaml --template tools/buf.gen.openapi.yaml --output bin
	cd tools && $(GO) run ./openapi ../bin/stave.swagger.json ../internal/server/openapi.json
	$(BUF) lint --config tools/buf.examples.yaml
	$(BUF) generate --config tools/buf.examples.yaml --template tools/buf.examples.gen.yaml --output examples

demo: build ## show a rescale on a cluster on this machine, and a lake that follows one
	bash testdata/demo.sh
	cd examples/tiering && $(GO) build -o ../../bin/tiering .
	$(GO) build -o bin/ ./examples/bucketkv ./examples/bucketkv-load
	bash examples/tiering/demo.sh

day: ## show what happens to a cluster over the years, in a minute (root for one step)
	bash testdata/day.sh

clean: ## remove what the other targets wrote
	rm -rf bin dist
	$(GO) clean -testcache
