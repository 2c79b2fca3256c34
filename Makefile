# Run all targets from the repository root. `make help` lists them. The suites, benchmarks and demos
# are in one table in tools/suites.sh.

TOOL := go tool -modfile=tools/go.mod

export TMPDIR := $(shell tools/tmpdir.sh)

PKGS ?= ./...
# The suite, benchmark or demo to run, and extra flags for its command.
NAME =
export FLAGS =
# The seed of the randomized tests, and the number of simulation seeds that start at it.
export SEED ?= 1
export SEEDS ?= $(if $(findstring command,$(origin SEED)),1,100)
export STAVE_SEED = $(SEED)
export RAPID_SEED = $(SEED)
# The backend of jepsen and soak: sim (virtual time), proxy (processes) or netns (network namespaces).
export NET ?= proxy
# With RACE=1, a build flag and the suffix of the binary that soak runs.
SOAK_RACE = $(if $(filter 1,$(RACE)),-race)
# The directory for the reports of fault tests.
export REPORTS ?= $(CURDIR)/bin/reports

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help build fmt lint generate golden clean test check nightly suite fuzz qualify jepsen soak bench demo site recording dist

##@ Develop

help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s:\n", sep, substr($$0, 5); sep = "\n" } /^[a-z-]+:.*## / { printf "  %-9s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# gRPC's trace pages use templates, which keep the linker from removing unused methods.
build: ## build bin/stave and bin/stave-chaos
	go build -tags grpcnotrace -o bin/ ./cmd/stave ./cmd/stave-chaos

fmt: ## format all Go files
	$(TOOL) golangci-lint fmt

lint: ## run the linters, and check that go.mod is tidy and the generated code is current
	$(TOOL) golangci-lint run $(PKGS)
	tools/tags.sh | while read -r tag packages; do go vet -tags $$tag $$packages || exit 1; done
	go mod tidy -diff
	tools/generate.sh --check
	tools/console/check.sh

generate: ## regenerate the code that is derived from the .proto files and the opcodes
	tools/generate.sh

golden: ## update the golden files; review the diff
	STAVE_FULL_TESTS=1 tools/golden.sh

clean: ## remove build output and the test cache
	rm -rf bin dist examples/flink/target
	go clean -testcache

##@ Test

test: ## run the tests of the main module
	go test $(PKGS)

check: test ## run the tests and the suite "check", as CI does
	@tools/suites.sh suite check

nightly: ## run all other suites (hours)
	@tools/suites.sh nightly

suite: ## run the suites in NAME, or list all suites
	@tools/suites.sh suite $(NAME)

fuzz: ## run each fuzz target for DURATION (default 10s)
	STAVE_FULL_TESTS=1 tools/fuzz.sh $(DURATION)

qualify: ## test another version, fork or directory of hashicorp/raft (RAFT) or raft-wal (WAL)
	@RAFT="$(RAFT)" WAL="$(WAL)" tools/qualify.sh

jepsen: build ## run the partition scripts on the backend NET, and print the path of the report
	bin/stave-chaos run testdata/scripts/partition --net $(NET) --seed $(SEED) --report "$(REPORTS)/jepsen" $(FLAGS)

# The nodes need a real disk, because the faults include power loss.
soak: ## inject random faults under heavy load for DURATION (default 4h); RACE=1 adds the race detector
	go build $(SOAK_RACE) -o bin/stave-chaos$(SOAK_RACE) ./cmd/stave-chaos
	TMPDIR=/var/tmp bin/stave-chaos$(SOAK_RACE) random --heavy --net $(NET) --seed $(SEED) \
		--duration $(or $(DURATION),4h) --report "$(REPORTS)/soak" $(FLAGS)

##@ Measure and release

bench: ## run the benchmark NAME, or list the benchmarks
	@tools/suites.sh bench $(NAME)

demo: ## run the demo NAME (default rescale)
	@tools/suites.sh demo $(or $(NAME),rescale)

site: ## build the documentation site into bin/site/html, and check its links (needs Python 3.15 and Node.js 26)
	tools/site/build.sh

recording: build ## record the README's demo (needs vhs, tmux and Chromium)
	PATH="$(CURDIR)/bin:$$PATH" vhs tools/demo.tape

dist: ## build the release artifacts into dist/, optionally only for PLATFORMS such as linux/amd64
	tools/dist.sh $(PLATFORMS)
