# Commands for users (README.md) and developers (CONTRIBUTING.md). All work in a fresh clone; only Python 3.14 or later is needed.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
# Some machines forbid Python to cache bytecode. Then each of the thousands of processes in the tests would compile the sources again.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' Makefile)

.DEFAULT_GOAL := help

CHECK_PYTHON = $(1) -c 'import sys; sys.exit("Python 3.14 or later is needed; $(2)" if sys.version_info < (3, 14) else 0)'
PIP_OPTIONS := --quiet --disable-pip-version-check --prefer-binary
WITH_PIP = { test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV); } && PIP_CONSTRAINT=constraints.txt $(BIN)/python -m pip install $(PIP_OPTIONS)
# uv installs five times as fast. It does not read pip's configuration, so it gets the index from there.
WITH_UV = export PATH="$$PATH:$(BIN)" UV_INDEX_URL="$${UV_INDEX_URL:-$${PIP_INDEX_URL:-$$($(PYTHON) -m pip config get global.index-url 2>/dev/null)}}"; \
	{ command -v uv >/dev/null || $(PYTHON) -m pip --python $(BIN)/python install $(PIP_OPTIONS) --constraint constraints.txt uv; } \
	&& uv pip install --quiet --python $(BIN)/python --constraints constraints.txt pip

define INSTALL
@$(call CHECK_PYTHON,$(PYTHON),set PYTHON=python3.14)
@test ! -x $(BIN)/python || $(call CHECK_PYTHON,$(BIN)/python,$(VENV) has an older one. Delete it: rm -r $(VENV))
@echo "Installing Chronik into $(VENV)"
@test -x $(BIN)/python || $(PYTHON) -m venv --without-pip $(VENV)
@($(WITH_UV) $(1)) || { echo "uv could not install it, so pip does, which takes a minute"; $(WITH_PIP) $(1); }
endef

$(STAMP): pyproject.toml constraints.txt
	$(call INSTALL,-e '.[dev]')
	@touch $@ $(STAMP)-cluster

$(STAMP)-cluster: pyproject.toml constraints.txt
	$(call INSTALL,-e . kafka-python)
	@touch $@

RUN := $(BIN)/python -m tests.run

## Most used

# Start three nodes on this machine. It installs only the broker, and one client for first steps.
cluster: $(STAMP)-cluster
	$(BIN)/chronik dev --nodes 3

# Install Chronik and the development tools into .venv.
setup: $(STAMP)

# Format the code.
format: $(STAMP)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# Check format, lint, types, layers and generated code.
check: $(STAMP)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python -m tools.codec --check
	$(BIN)/python -m tools.apis_page --check
	$(BIN)/python -m tools.python_page --check
	$(BIN)/python -m tools.grpc_code --check

# Unit tests except slow ones, on all cores. Run them at every change. TESTS='tests/unit/raft' selects some.
test-fast: $(STAMP)
	TEST_EXAMPLES=few $(BIN)/python -m pytest -m 'not slow and not long and not cluster' -n logical $(or $(TESTS),tests/unit tests/golden benchmarks/tests)

# Quick tests of every layer, and real clusters of three nodes. Random tests try a tenth of their examples.
test: $(STAMP)
	TEST_EXAMPLES=$(or $(TEST_EXAMPLES),few) $(RUN) -m '$(or $(TEST_MARKS),quick)'

# All checks, and all tests but the long ones. AREA='jobs sql' runs only the tests of these areas (tests/plugins/areas.py), on one Python.
ifdef AREA
test-all: $(STAMP)
	TEST_EXAMPLES=all .ci/stage $(RUN) -m 'not long' --area='$(AREA)'
else
test-all: $(STAMP)
	.ci/stage $(MAKE) --jobs=2 --output-sync check check-systems check-console docs
	CHRONIK_COMPILED=0 .ci/stage $(MAKE) test-thorough
	CHRONIK_COMPILED=0 .ci/stage $(MAKE) test-newest
	TEST_EXAMPLES=all .ci/stage $(MAKE) test-slow
endif

# Write the codec, gRPC's code and the reference pages again.
generate: $(STAMP)
	$(BIN)/python -m tools.codec
	$(BIN)/python -m tools.apis_page
	$(BIN)/python -m tools.python_page
	$(BIN)/python -m tools.grpc_code
	$(BIN)/python -m pytest -q tests/golden/test_references.py tests/golden/test_commands_page.py --rewrite-golden

# Build the manual as a searchable site, build/site/index.html. It fails on a broken link or anchor.
docs: $(STAMP)
	rm -rf build/site
	$(BIN)/python -m sphinx --quiet --jobs auto --fail-on-warning --conf-dir docs . build/site

# The target test-all, and a short form of each longer test. It lists what failed or was skipped. CHECKS='chaos fuzz' selects some; part-1 and part-2 are its halves.
release-check: compiled
	$(BIN)/python -m tests.release_check $(CHECKS)

## Build

# Build the wheel, with compiled hot modules. Nodes of this checkout run them until a source changes (docs/adr/0045).
compiled: $(STAMP)
	$(BIN)/python -m tests.packaging.build

# Build the source distribution, the pure wheel and a compiled wheel into dist/. PYTHONS='python3.14 python3.15' compiles one for each.
wheels: $(STAMP)
	$(BIN)/python -m tools.wheels $(PYTHONS)

## Develop

# List the targets.
help:
	@awk '/^## / { printf "%s%s\n", groups++ ? "\n" : "", substr($$0, 4) } /^# / { text = text substr($$0, 2) } /^[a-z-]+:/ && text { sub(/:.*/, ""); sub(/\. .*/, ".", text); printf "  %-16s%s\n", $$0, text } !/^(# |if)/ { text = "" }' Makefile

PORTABLE := $(addprefix -p ,chronik wal raft broker admin_api gateway cli) --follow-imports silent --exclude '(cli/workers|admin_api/local|broker/network/(balancing|shared_socket))\.py'

# Check the types for Windows and macOS.
check-systems: $(STAMP)
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 $(PORTABLE)
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin $(PORTABLE)

web/node_modules/.package-lock.json: web/package-lock.json
	cd web && npm ci --ignore-scripts --no-audit --no-fund

# Format the console's pages in web/, and build them into gateway/console/static. Needs Node.js 26 or later.
console: web/node_modules/.package-lock.json
	cd web && npm run --silent format && npm run --silent build

# Renew the pictures of the manual in docs/guides, from a real cluster. Needs chromium, and takes about four minutes.
screenshots: $(STAMP)
	$(BIN)/python -m tests.integration.gateway.screenshots

# Lint and types of the pages, and whether the built files are current.
ifeq ($(shell command -v npm),)
check-console:
	@echo "SKIPPED: the checks of web/ need npm"
else
check-console: web/node_modules/.package-lock.json
	cd web && npm run --silent check
endif

# Update constraints.txt, show the differences, install the new versions and run all checks and tests.
upgrade: $(STAMP)
	$(BIN)/python -m tests.packaging.versions upgrade
	$(MAKE) test-all

## Further tests of CI

# All tests that are not slow, with all random examples.
test-thorough: $(STAMP)
	$(MAKE) --no-print-directory test TEST_EXAMPLES=all TEST_MARKS='not slow and not long'

# The slow tests that every change must pass: the simulator, the properties, the releases, and those that the guarantees cite.
test-guarantees: $(STAMP)
	$(RUN) -m 'slow and gate'

# Update tests/durations.tsv, which orders the tests, from the times of the last runs. FROM=folder names the build/durations of another checkout.
durations: $(STAMP)
	$(BIN)/python -m tests.plugins.durations $(FROM)

# The tests that are not slow, on the newest Python, which comes from conda-forge. It needs micromamba, or says so.
test-newest: $(STAMP)
	TEST_EXAMPLES=few $(BIN)/python -m tests.packaging.newest -m 'not slow and not long'

# All slow tests: kills, upgrades and restores of real nodes, mutants, the wheel. With a C compiler, the nodes run compiled.
test-slow: $(STAMP)
	-$(BIN)/python -m tests.packaging.build
	CHRONIK_COMPILED=auto $(RUN) -m 'slow and not long'

## Longer tests

# Nodes are restarted, added, removed, killed and upgraded while clients work; the commands of the manual are run. TESTS='tests/integration' selects some.
test-long: $(STAMP)
	$(BIN)/python -m pytest -m long -rfEs $(TESTS)

# An ordinary user installs the last commit with each supported Python, and follows the tutorial. It is a part of test-long.
test-newcomer: $(STAMP)
	$(BIN)/python -m pytest tests/packaging/test_newcomer.py

# The tests of tests/systems with a Python for Windows, from a wheel. Needs Wine and micromamba, or says so. TESTS='-k tutorial' selects some.
test-windows: $(STAMP)
	$(BIN)/python -m tests.packaging.windows $(TESTS)

# The property tests with new random examples; elsewhere they are seeded.
test-random: $(STAMP)
	TEST_EXAMPLES=random $(BIN)/python -m pytest -m 'hypothesis and not long' -n logical tests/property tests/unit

# All tests but the long ones, on the compiled modules. TESTS='tests/unit tests/property' selects some.
test-compiled: compiled
	CHRONIK_COMPILED=1 $(BIN)/python -m pytest -m 'not long' $(TESTS)

# Tests with the oldest and with the newest dependencies that pyproject.toml allows. VERSIONS=oldest selects one.
test-versions: $(STAMP)
	$(BIN)/python -m tests.packaging.versions $(or $(VERSIONS),oldest newest)

# Build the image, and run the compose file in Docker and the Helm chart in pods. It also checks the alerts. Fails without root, cgroup v1 or micromamba. TESTS='-k docker'
containers: $(STAMP)
	$(BIN)/python -m tests.containers.run $(TESTS)

SUITES := kafka_python java kafka_tests wide logins consumer_groups streams_groups queues celery_tests mirror mirror_maker registry admin_api applications django_apps sql
SUITE ?= kafka_python

# Clients, tools and test suites of other projects, selected by SUITE=name. They are downloaded when they are run. ONLY=flink selects a part of applications.
conformance: $(STAMP)
	$(if $(filter-out $(SUITES),$(SUITE)),$(error there is no suite $(filter-out $(SUITES),$(SUITE)); choose from $(SUITES)))
	for suite in $(SUITE); do $(BIN)/python -m tests.conformance.$$suite $(ONLY) || exit; done

## Faults on real nodes

# kill -9 and SIGSTOP on real nodes under load; prints anomalies and failover times. Then short-lived producers under stalls and refusals. CYCLES=100
chaos: $(STAMP)
	$(BIN)/python -m tests.chaos.run --cycles $(or $(CYCLES),100)
	$(BIN)/python -m tests.chaos.short_lived --cycles $(or $(CYCLES),100)

# Topics are recreated, partitions moved, disks replaced and real nodes killed, added and removed under load, then every record is checked. ROUNDS=200
moves: $(STAMP)
	$(BIN)/python -m tests.chaos.moves --rounds $(or $(ROUNDS),200)

# Power failures of three real nodes on small file systems of their own, under load. Needs root and loop devices, or says so. CYCLES=50
power-cuts: $(STAMP)
	$(BIN)/python -m tests.chaos.power --cycles $(or $(CYCLES),50)

# Damaged files on one node of three: many on simulated disks, then some on real nodes under load. DAMAGES=1000 ROUNDS=50
damage: $(STAMP)
	$(BIN)/python -m tests.simulation.whole.damage --damages $(or $(DAMAGES),1000)
	$(BIN)/python -m tests.chaos.damage --rounds $(or $(ROUNDS),50)

# The disk of one real node is full, then those of all three; then each remedy of the runbook (needs root). SECONDS=60
disk-full: $(STAMP)
	$(BIN)/python -m tests.chaos.full --seconds $(or $(SECONDS),60)
	$(BIN)/python -m pytest -m 'slow or long' tests/integration/broker/node/test_full_disks.py

# The network of three real nodes is cut and slowed down in every way, under load. With network namespaces, or else proxies. ROUNDS=32
networks: $(STAMP)
	$(BIN)/python -m tests.chaos.networks --rounds $(or $(ROUNDS),32)

# The nodes of a secured cluster are restarted one by one under a crowd of real clients, then every record is checked. Needs Go. CLIENTS=1000
crowd: $(STAMP)
	$(BIN)/python -m benchmarks.crowd --clients $(or $(CLIENTS),1000)

# Programs with three client libraries use groups and transactions; the coordinator is killed in each. ROUNDS=10
soak: $(STAMP)
	$(BIN)/python -m tests.integration.support.programs.run --rounds $(or $(ROUNDS),10)

# Small logs that delete all the time under load, with kill -9: disk use stays below its limit, memory does not grow. SECONDS=1800 PLOT=benchmarks/results/retention.png
retention: $(STAMP)
	$(BIN)/python -m tests.chaos.retention --seconds $(or $(SECONDS),1800) --retention 200 --kill-every 60 $(if $(PLOT),--plot $(PLOT))

# Many groups commit offsets again and again; then their topic is small, and the next coordinator answers at once. COMMITS=10000000
commits: $(STAMP)
	$(BIN)/python -m tests.chaos.commits --commits $(or $(COMMITS),10000000)

# Hostile requests to a cluster that also serves a well-behaved client, then malformed frames. REQUESTS=1000000 FRAMES=100000 SEED=1
fuzz: $(STAMP)
	$(BIN)/python -m tests.fuzz.hostile --requests $(or $(REQUESTS),1000000) --seed $(or $(SEED),1)
	$(BIN)/python -m tests.fuzz.run --frames $(or $(FRAMES),100000)

## Simulator

# The simulator. SEED=17 repeats one run, SEEDS=200 runs many. WORKLOAD=backup selects one of tests/simulation/workloads.py.
SIM = $(BIN)/python -m tests.simulation.run $(if $(WORKLOAD),--workload $(WORKLOAD))

# Run the simulator with 200 seeds of each workload. FIRST=1000 begins with that seed.
sim: $(STAMP)
	$(SIM) $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200) --first $(or $(FIRST),0))

# Run the simulator with 1,000 seeds.
sim-long: $(STAMP)
	$(SIM) --seeds $(or $(SEEDS),1000)

# Let the seeded operator try the table of docs/operations/jobs-and-operations.md on real nodes. SEEDS=7 or SEEDS=0-49.
operator: $(STAMP)
	OPERATOR_SEEDS=$(or $(SEEDS),0-49) $(BIN)/python -m pytest -v tests/integration/jobs/test_queue_operations.py -k follows_the_table

# Break one rule at a time, and check that the simulator notices.
mutants: $(STAMP)
	$(BIN)/python -m tests.simulation.mutants

## Benchmarks

# The comparison with a warm Apache Kafka. It needs a JDK, Maven, Go and kcat (benchmarks/README.md). COMPARE='--rows produce' passes options.
compare: compiled
	$(BIN)/python -m benchmarks.comparison $(COMPARE)

# Another benchmark, with compiled nodes. BENCHMARK='readers --help' names it and passes options.
benchmark: compiled
	$(BIN)/python -m benchmarks.$(or $(BENCHMARK),$(error name one, as in BENCHMARK=readers))
