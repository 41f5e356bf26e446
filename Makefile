SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# Use the workspace beside this file, whatever the caller has set.
export GOWORK :=
# VCS stamping fails in a clone that belongs to another user. With -trimpath, all
# clones and worktrees share their results in the build cache.
export GOFLAGS := $(strip $(GOFLAGS) -buildvcs=false -trimpath)

bin := $(CURDIR)/bin
gotest := scripts/go-test.sh
temp_home := scripts/temp-home.sh
# These packages need no server, but are too slow for `make test`.
slow := backends/raftlock|backends/sqlitelock|driver/cas|examples/.*|internal/daemon/simulation
# Two packages run at a time. tests/cmd and tests/clients each start dozens of processes, so
# this order puts them beside packages that run in virtual time, and not beside each other.
first := ./internal/daemon/simulation ./tests/cmd ./backends/raftlock ./driver/cas ./tests/clients ./backends/sqlitelock
python := "$$('$(CURDIR)/scripts/python-tools.sh')/python"
ruff := cd clients/python && $(python) -m ruff --config pyproject.toml
python_sources := . ../../examples/python
npm := npm --prefix clients/typescript
# The build tags of tests that `make test-all` leaves out.
tags := -tags long,compat

# Options of the targets below.
B ?=
BENCH ?= .
BENCHTIME ?= 1s
FUZZTIME ?= 30s
COUNT ?=
ARGS ?=
PLATFORMS ?=
FAULT ?= mixed
SEED ?= 1
DURATION ?= 10m
HISTORY ?=
REPO ?= .

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: check
check: check-go lint-clients ## linters, type checkers, import rules and go.mod

.PHONY: check-go
check-go: arch lint tidy

.PHONY: servers
servers: ## install the servers that the tests start, if they are missing; asks first
	@scripts/install-servers.sh

# A few tests need root. They may be skipped even in CI, where test-all runs as root.
.PHONY: test
test: ## the quick tests, with the race detector; they need no server and no root
	[[ $$(id -u) == 0 ]] || unset CI; $(gotest) -count 1 -timeout 10m $$(go list ./... | grep -vE '/($(slow))$$')

.PHONY: test-store
test-store: ## the tests of one store; B=redis|etcd|postgres|mysql|zookeeper|consul|kubernetes|raft|sqlite|memory
	@scripts/test-store.sh '$(B)'

.PHONY: test-all
test-all: test test-clients servers ## make test, then every store, the examples, the simulation and the clients
	@$(temp_home) $(MAKE) --no-print-directory -j 1 test-packages test-faults

.PHONY: test-packages
test-packages: servers client-tools # those that make test leaves out
	$(gotest) -count 1 -timeout 10m -p 2 -skip '^(TestFaultTable|TestMySQLCrowd)$$' $(first) $$(go list work | grep -E '/(tests/.*|$(slow))$$')

.PHONY: test-faults
test-faults: servers # these run alone: beside another package's compiler and servers, their clients time out
	$(gotest) -count 1 -timeout 10m -run '^TestMySQLCrowd$$' ./tests/cmd
	$(gotest) -count 1 -timeout 10m -run '^TestFaultTable$$' -skip '^TestFaultTable$$/^slow$$' ./tests/faulttable

.PHONY: test-slow
test-slow: servers ## the fault table's slow states; needs an idle machine
	$(gotest) -count 1 -timeout 10m -run '^TestFaultTable$$/^slow$$' ./tests/faulttable

.PHONY: test-clients
test-clients: client-tools # the unit tests; the scenarios are Go tests, in tests/clients
	cd clients/python && ../../$(temp_home) $(python) -m pytest -q
	$(temp_home) $(npm) test

.PHONY: mutants
mutants: servers client-tools ## check that the tests catch planted bugs; ARGS='-run core/ -v'
	$(temp_home) go run ./tests/mutants $(ARGS)

.PHONY: precompile
precompile: # fill the build cache for test and mutants
	$(gotest) --compile work
	go run ./tests/mutants -compile

.PHONY: test-long
test-long: servers test-clients ## test-all, plus failover loops, storms and further topologies
	$(gotest) -count 1 -timeout 40m -p 1 -tags long work

.PHONY: test-versions
test-versions: servers ## conformance on other server versions (needs micromamba); B=redis|etcd|…
	scripts/test-versions.sh $(B)

.PHONY: compat
compat: servers client-tools ## compare the API and the stored formats with the supported releases
	scripts/compat.sh

.PHONY: install-check
install-check: ## install HEAD and a release of it as a user would: go install, go get, the deb, pip and npm
	scripts/install-check.sh

.PHONY: release
release: ## make the commit and tags of a release, pushing nothing; VERSION=v0.2.0 REPO=.
	@GOWORK=off go -C tools build -o '$(bin)/' ./release
	@'$(bin)/release' tag . '$(REPO)' '$(VERSION)'

.PHONY: test-oldest
test-oldest: servers ## a module's tests with the oldest clients that a release allows; B=etcd|consul|…
	scripts/test-oldest.sh $(B)

.PHONY: dist
dist: ## write archives, packages, the clients and checksums to dist/; PLATFORMS='linux/amd64 …'
	rm -rf dist
	scripts/dist.sh dist $(PLATFORMS)

.PHONY: race
race: servers ## repeat the tests in random order; COUNT=5
	$(gotest) -timeout 60m -p 2 -count $(or $(COUNT),5) -shuffle on work

.PHONY: conformance
conformance: servers ## one backend's conformance suite; B=memory|sqlite|redis|… COUNT=1
	@scripts/conformance.sh '$(B)' '$(or $(COUNT),1)'

.PHONY: bench
bench: servers ## Go benchmarks: BENCH=regexp BENCHTIME=1s; or beside other libraries: B=redis|etcd|… ARGS='-w 1,2'
ifeq ($(B),)
	go test -tags long -run '^$$' -bench '$(BENCH)' -benchtime '$(BENCHTIME)' -benchmem -count $(or $(COUNT),1) -timeout 60m work
else
	go run ./tests/bench -b '$(B)' $(ARGS)
endif

.PHONY: chaos
chaos: servers ## check a store under faults (needs root); B=etcd,raft,…|all FAULT=mixed SEED=1 DURATION=10m
	go run ./tests/chaos -b '$(B)' -fault '$(FAULT)' -seed '$(SEED)' -duration '$(DURATION)' $(ARGS)

.PHONY: chaos-smoke
chaos-smoke: servers ## a minute of faults on four stores (needs root)
	$(temp_home) go run ./tests/chaos -b smoke -duration 40s

.PHONY: chaos-check
chaos-check: ## check a saved history again; HISTORY=FILE
	go run ./cmd/dlm verify --check '$(or $(HISTORY),$(error set HISTORY to a history.jsonl file))' $(ARGS)

.PHONY: chaos-table
chaos-table: ## copy the latest chaos results into docs/chaos.md
	go run ./tests/chaos -table docs/chaos.md $(ARGS)

.PHONY: fuzz
fuzz: ## every fuzz test in turn; FUZZTIME=30s
	@scripts/fuzz.sh '$(FUZZTIME)'

.PHONY: demo
demo: ## show processes taking turns and being killed; needs no server
	@echo 'Compiling first; with an empty build cache this takes a few minutes.'
	@go run ./examples/demo

.PHONY: cluster
cluster: ## run three dlm serve nodes on loopback until interrupted
	go build -o '$(bin)/' ./cmd/dlm
	@scripts/cluster.sh

.PHONY: cover
cover: ## statement coverage by package
	go test -cover -timeout 10m work

.PHONY: lint
lint: tools
	@unformatted=$$('$(bin)/gofumpt' -l .); \
	if [ -n "$$unformatted" ]; then printf 'not formatted, run make format:\n%s\n' "$$unformatted"; exit 1; fi
	go vet $(tags) work
	go vet -tags clientgo ./tests/bench
	go vet $(tags) -vettool='$(bin)/dlmvet' work
	'$(bin)/staticcheck' $(tags) -checks all work
	'$(bin)/revive' -config tools/revive.toml -exclude clients/... ./...
	go fix $(tags) -diff work

.PHONY: lint-clients
lint-clients: client-tools
	$(ruff) check $(python_sources)
	$(ruff) format --check $(python_sources)
	cd clients/python && $(python) -m mypy --strict
	$(npm) run typecheck
	$(npm) run lint
	clients/typescript/node_modules/.bin/tsc -p internal/dashboard
	cd internal/dashboard && ../../clients/typescript/node_modules/.bin/eslint --max-warnings 0 -c ../../clients/typescript/eslint.config.mjs .

.PHONY: arch
arch: tools # the import rules, see tools/arch
	cd tools && GOWORK=off go vet ./... && GOWORK=off go test ./...
	'$(bin)/arch'

.PHONY: tidy
tidy:
	for dir in . tests tools; do GOWORK=off go -C $$dir mod tidy -diff; done

.PHONY: format
format: tools client-tools ## format and modernise the sources
	go fix $(tags) work
	'$(bin)/gofumpt' -w .
	$(ruff) format $(python_sources)

.PHONY: tools
tools: # the linters, as pinned in tools/go.mod
	@cd tools && GOWORK=off go build -o '$(bin)/' ./arch ./dlmvet \
		github.com/mgechev/revive honnef.co/go/tools/cmd/staticcheck mvdan.cc/gofumpt

.PHONY: client-tools
client-tools: # the Python tools and the npm packages, if they are missing
	@scripts/python-tools.sh >/dev/null
	@scripts/node-tools.sh
