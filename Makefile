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
python := "$$('$(CURDIR)/scripts/python-tools.sh')/python"
ruff := cd clients/python && $(python) -m ruff --config pyproject.toml
python_sources := . ../../examples/python
npm := npm --prefix clients/typescript
# The build tags that add tests.
tags := -tags long,compat
# These targets are tools, or run a selection of the tiers' tests. `make tiers` requires
# that .ci/run or .ci/nightly runs every other target.
by_hand := help format release dist demo cluster chaos-check chaos-table test-store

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
check: check-go lint-clients lint-workflows ## linters, type checkers, import rules, test tiers and go.mod

.PHONY: check-go
check-go: arch tiers lint tidy

.PHONY: servers
servers: ## install the servers that the tests start, if they are missing; asks first
	@scripts/install-servers.sh

# A few tests need root. They may be skipped even in CI, unless it runs as root.
.PHONY: test
test: ## the quick tests, with the race detector; they need no server and no root
	[[ $$(id -u) == 0 ]] || unset CI; $(gotest) -count 1 -timeout 10m $$(scripts/packages.sh quick)

.PHONY: test-store
test-store: ## the tests of one store; B=redis|etcd|postgres|mysql|zookeeper|consul|kubernetes|raft|sqlite|memory
	@scripts/test-store.sh '$(B)'

.PHONY: test-clients
test-clients: client-tools # the unit tests; the scenarios are Go tests, in tests/clients
	cd clients/python && ../../$(temp_home) $(python) -m pytest -q
	$(temp_home) $(npm) test

.PHONY: mutants
mutants: servers client-tools ## check that the tests catch planted bugs; ARGS='-run core/ -v'
	$(temp_home) go run ./tests/mutants $(ARGS)

.PHONY: compat
compat: servers client-tools ## compare the API and the stored formats with the supported releases
	scripts/compat.sh $(gotest) -tags compat -count 1 -timeout 10m ./tests/compat $(ARGS)

.PHONY: release
release: ## make the commit and tags of a release, pushing nothing; VERSION=v0.2.0 REPO=.
	@GOWORK=off go -C tools build -o '$(bin)/' ./release
	@'$(bin)/release' tag . '$(REPO)' '$(VERSION)'

.PHONY: dist
dist: ## write archives, packages, the clients and checksums to dist/; PLATFORMS='linux/amd64 …'
	rm -rf dist
	scripts/dist.sh dist $(PLATFORMS)

.PHONY: bench
bench: servers ## Go benchmarks: BENCH=regexp BENCHTIME=1s; or beside other libraries: B=redis|etcd|… ARGS='-w 1,2'
ifeq ($(B),)
	go test -tags long -run '^$$' -bench '$(BENCH)' -benchtime '$(BENCHTIME)' -benchmem -count $(or $(COUNT),1) -timeout 60m -p 1 work
else
	go run ./tests/bench -b '$(B)' $(ARGS)
endif

.PHONY: chaos
chaos: servers ## check a store under faults (needs root); B=etcd,raft,…|all FAULT=mixed SEED=1 DURATION=10m
	go run ./tests/chaos -b '$(B)' -fault '$(FAULT)' -seed '$(SEED)' -duration '$(DURATION)' $(ARGS)

.PHONY: chaos-check
chaos-check: ## check a saved history again; HISTORY=FILE
	go run ./cmd/dlm verify --check '$(or $(HISTORY),$(error set HISTORY to a history.jsonl file))' $(ARGS)

.PHONY: chaos-table
chaos-table: ## copy the latest chaos results into docs/chaos.md
	go run ./tests/chaos -table docs/chaos.md $(ARGS)

.PHONY: fuzz
fuzz: ## every fuzz test in turn; FUZZTIME=30s
	@$(temp_home) scripts/fuzz.sh '$(FUZZTIME)'

.PHONY: demo
demo: ## show processes taking turns and being killed; needs no server
	@echo 'Compiling first; with an empty build cache this takes a few minutes.'
	@go run ./examples/demo

.PHONY: cluster
cluster: ## run three dlm serve nodes on loopback until interrupted
	go build -o '$(bin)/' ./cmd/dlm
	@scripts/cluster.sh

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

.PHONY: lint-workflows
lint-workflows: tools
	'$(bin)/actionlint' .github/workflows/*.yml
	sed -n '/^# .github/,/^```/p' docs/guides/ci.md | sed '$$d' | '$(bin)/actionlint' -

.PHONY: arch
arch: tools # the import rules, see tools/arch
	GOWORK=off go vet -C tools ./...
	GOWORK=off go test -C tools ./...
	'$(bin)/arch'

.PHONY: tiers
tiers: tools # every test, build tag and target is in a tier, see tools/tiers
	'$(bin)/tiers' $(by_hand)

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
	@cd tools && GOWORK=off go build -o '$(bin)/' ./arch ./dlmvet ./tiers github.com/rhysd/actionlint/cmd/actionlint \
		github.com/mgechev/revive honnef.co/go/tools/cmd/staticcheck mvdan.cc/gofumpt

.PHONY: client-tools
client-tools: # the Python tools and the npm packages, if they are missing
	@scripts/python-tools.sh >/dev/null
	@scripts/node-tools.sh
