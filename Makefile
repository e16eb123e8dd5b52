SHELL := /bin/bash
.SHELLFLAGS := -o pipefail -c
.DEFAULT_GOAL := help

BUILD := build
LDFLAGS := -s -w
PREFIX ?= /usr/local
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
ACTIONLINT := github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
PROTOC_GEN_GO := google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
PROTOC_GEN_VT := github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto@v0.6.0

# These targets, and .ci/run, compile as a release does. The others pass no flag that changes the compiled code, so they
# share Go's build cache with a plain "go test".
AS_RELEASE := build test-all test-full chaos soak
$(AS_RELEASE): export CGO_ENABLED := 0
$(AS_RELEASE): export GOFLAGS += -trimpath
# Tests and benchmarks must not use the cluster that this machine remembers.
export PYTASKS_CONTEXT := none

# Targets such as test-all need their parts one after the other.
.NOTPARALLEL:
.PHONY: help build install uninstall demo dist cross site test quick test-clusters test-costs test-all test-full test-newest test-old test-variants test-systems test-deps test-pythons test-vm race sim fuzz check lint lint-scripts vuln bench bench-environments bench-folders compare growth scale scale-real scale-sim chaos soak generate generate-proto clean

help: ## list these commands
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 20

build: ## build the static binary ./pytasks
	go build -ldflags '$(LDFLAGS)' -o pytasks .

install: build ## build the binary and copy it to PREFIX=/usr/local, below DESTDIR if that is set
	install -d "$(DESTDIR)$(PREFIX)/bin"
	install -m 0755 pytasks "$(DESTDIR)$(PREFIX)/bin/pytasks"

uninstall: ## remove what make install has copied
	rm -f "$(DESTDIR)$(PREFIX)/bin/pytasks"

dist: ## build the wheels, archives, .deb and .rpm packages of a release; needs the toolchain of go.mod
	@.ci/toolchain check
	./deploy/dist.sh

cross: ## compile the program for every platform of a release
	./deploy/dist.sh compile

# Each warning, such as a broken link, fails the build.
site: ## build the manual as a site with search: open build/site/index.html
	rm -rf $(BUILD)/site $(BUILD)/site-cache
	python=$$(python3 -B .ci/tools.py site) && \
		"$$python" -m sphinx --quiet --fail-on-warning --conf-dir .ci/site --doctree-dir $(BUILD)/site-cache . $(BUILD)/site
	cp $(BUILD)/site/README.html $(BUILD)/site/index.html

demo: ## start three nodes on this machine, run tasks and kill the leader
	go build -ldflags '$(LDFLAGS)' -o pytasks .
	@./deploy/demo.sh

# Each package belongs to one of test, test-clusters and test-costs; node/test/tooling/packages.py says to which.
# With SLOW_TESTS=1, as in CI, it adds the unit tests that are slow, or need what make test-deps installs.
test: ## run the unit tests, and each main way of use on three nodes; needs only Go and Python
	@TEST_GROUP=base .ci/test -short -timeout 40m

SINCE ?= HEAD
quick: ## run the tests that your edits can affect; SINCE=main adds those of your commits
	@python3 -B node/test/tooling/quick.py '$(SINCE)'

# To select: make test-clusters PACKAGES=./node/test/runs
test-clusters: test-deps ## run the other tests of whole clusters, as CI does
	@TEST_GROUP=clusters SLOW_TESTS=1 RESULTS=build/test-clusters.json .ci/test -short -timeout 50m

test-costs: ## count the work for one call; the machine must be idle
	@TEST_GROUP=costs SLOW_TESTS=1 RESULTS=build/test-costs.json .ci/test -short

# Each step is a target, so it can be run alone.
test-all: ## run every check: it goes on after a failed step, and ends with a table
	@.ci/steps lint lint-scripts site test-full test-variants test-systems 'test-pythons SELECTION=quick' test-newest test-old \
		cross vuln 'fuzz FUZZTIME=2s'

test-full: test-deps ## run every test, and the searches at their full size
	@.ci/install all
	@.ci/install arm64
	@python3 -B .ci/laptops.py install
	@python3 -B .ci/laptops.py linux
	@for name in poetry pytorch; do python3 -B .ci/tools.py $$name > /dev/null || exit; done
	@.ci/test -timeout 3h

# These run again on nodes without the log. Three subtests expect that the nodes they see are the voters, and
# cut_off expects a last line where a light node closes the connection, so that its clients resume.
LIGHT_TESTS := ClientInTasks|Features|Workflows|FilesInWorkflow|WaitingProgram|LogsAndProgress|Schedules|Reuse|Security
test-variants: test-deps ## repeat some tests on light nodes, and on the oldest and the newest Python
	@LIGHT_NODES=1 RESULTS=build/test-light-api.json \
		PACKAGES='./httpapi $(addprefix ./httpapi/internal/,rest tasks feed flows schedules)' \
		.ci/test -short -skip TestWaitTasksEnds/cut_off
	@LIGHT_NODES=1 SLOW_TESTS=1 RESULTS=build/test-light.json PACKAGES='./node/test/tasks ./node/test/packs ./node/test/security' \
		.ci/test -short -run '^Test($(LIGHT_TESTS))$$' \
		-skip 'TestFeatures/changes_are_visible|TestSecurity/(another_secret|nothing_readable)'
	@python3 -B .ci/pythons.py ends

# The tests that it skips choose their own limits.
test-systems: test-deps ## repeat the tests of folders under the limits of RHEL 8, Ubuntu 24.04, Docker and our service
	@failed=0; for system in rhel8 rhel8-root ubuntu24 docker docker-root service; do \
		NODE_SYSTEM=$$system RESULTS=build/test-$$system.json PACKAGES=./node/test/folders \
			.ci/test -timeout 30m -skip '^Test(Cache|Systems|Gaps|Disk|NFS)' || failed=1; \
	done; exit $$failed

test-deps: ## install what the tests of CI need; without root, list the Debian packages among that
	@.ci/install
	@python3 -B .ci/tools.py install
	@for name in typescript schemathesis; do python3 -B .ci/tools.py $$name > /dev/null || exit; done
	@python3 -B .ci/laptops.py install

# To select: make test-pythons PYTHONS="3.8 3.14". SELECTION=quick runs only a few tests.
SELECTION ?= all
test-pythons: test-deps ## run all tests of the Python client and runner on each Python from 3.8 on
	@python3 -B .ci/pythons.py $(SELECTION) $(PYTHONS)

test-newest: test-deps ## repeat the tests that use libraries with the newest releases
	@python3 -B .ci/libraries.py newest

test-old: test-deps ## repeat some of them with Debian's releases, and between those and the locked ones
	@.ci/install old
	@python3 -B .ci/libraries.py old

# To select: make test-vm GUESTS=debian13
GUESTS ?= .
test-vm: ## install the .deb in Debian 12 and 13 under qemu, and test it there; needs root
	@.ci/install vm
	go test ./node/test/vm -run 'TestGuests/$(GUESTS)' -vm -count 1 -timeout 0 -v

# With SLOW_TESTS=1, it runs those of CI. To select: make race SLOW_TESTS=1 PACKAGES=./node/test/runs
race: test-deps ## run the quick tests of all packages with the race detector
	@RESULTS=build/race.json .ci/test -race -short -timeout 2h

sim: ## simulate a cluster with random failures; SEEDS=200 runs, starting with SEED=1
	go test ./node/test/sim -run 'TestSim$$' -sim.seeds=$(or $(SEEDS),200) -sim.seed=$(or $(SEED),1) -timeout 24h

check: ## run gofmt and go vet
	@files=$$(gofmt -l .); \
	if [ -n "$$files" ]; then echo "gofmt these files:"; echo "$$files"; exit 1; fi
	go vet ./...

lint-scripts: ## check Python with flake8 and mypy, and JavaScript with ESLint
	@.ci/lint-scripts

# Prints a line for each package of the program, with its files. Many tests do not compile for Windows.
FILES_OF_PROGRAM := go list -deps -f '{{if and .Module .Module.Main}}{{range .GoFiles}} {{$$.Dir}}/{{.}}{{end}}{{end}}' .
lint: check ## run gofmt, go vet, also for Windows, staticcheck and actionlint
	go -C deploy/bench/nats vet .
	export GOOS=windows; $(FILES_OF_PROGRAM) | grep _windows.go | xargs -L 1 go vet
	go run $(ACTIONLINT)
	GOGC=300 go run $(STATICCHECK) ./...

vuln: ## look for known vulnerabilities in the dependencies and in Go
	@.ci/vuln

# Inputs that fail are saved in testdata. From then on, `make test` runs them, too.
FUZZTIME ?= 10m
fuzz: ## run each fuzz test for FUZZTIME=10m
	@.ci/fuzz $(FUZZTIME)

# Runs each fault in node/test/chaos RUNS times. To select faults: make chaos ROWS=rolling, or ROWS=SIGSTOP.*/5
RUNS ?= 1
ROWS ?= .
TABLE ?= $(BUILD)/chaos-table.md
chaos: ## inject every fault into real clusters and write a table; needs root and 90 minutes
	@mkdir -p $(BUILD)
	@go test ./node/test/chaos -run 'TestMatrix/$(ROWS)' -chaos -runs $(RUNS) -table $(CURDIR)/$(TABLE) -keep $(CURDIR)/$(BUILD)/chaos \
		-count 1 -timeout 0 -v 2>&1 | tee $(BUILD)/chaos.log | { grep --line-buffered -E '^ *--- |FAIL|violation|_test.go:.*want' || true; }; \
	status=$$?; cat $(TABLE); exit $$status

SOAK ?= 20m
soak: ## look for leaks in a busy cluster for SOAK=20m; needs root
	go test ./node/test/chaos -run TestSoak -soak $(SOAK) -count 1 -timeout 0 -v

# Debian's packages of matplotlib, pandas and Celery belong to its own Python.
BENCH_PYTHON ?= $(firstword $(wildcard /usr/bin/python3) python3)
bench: build ## measure the speed of clusters on this machine
	@echo "== single tasks, 64 connections";   ./pytasks bench --local 3 --tasks 50000 --connections 64
	@echo "== single tasks, 256 connections";  ./pytasks bench --local 3 --tasks 100000 --connections 256
	@echo "== batches of 100, 16 connections"; ./pytasks bench --local 3 --tasks 400000 --connections 16 --batch 100 --verify sample
	@echo "== idle, wait at a follower";       ./pytasks bench --local 3 --tasks 2000 --connections 1 --wait --at follower
	@echo "== reads, 64 connections";          ./pytasks bench --local 3 --tasks 100000 --connections 64 --get
	@echo "== one node, single tasks";         ./pytasks bench --local 1 --tasks 50000 --connections 64
	@echo "== Python with and without isolation"; go test ./taskpacks/python -run '^$$' -bench Isolation -benchtime 100x
	@echo "== first view of the dashboard";    go test ./node/test/dashboard -run FirstView -count 1 -v | grep 'first paint'
	$(BENCH_PYTHON) deploy/bench/bench.py --out $(BUILD) $(BENCH_FLAGS)

# To select: make bench-environments ENVIRONMENTS_FLAGS="--rows transfer --rates 1000".
bench-environments: build ## measure what it costs to send the packages of a program to the nodes
	$(BENCH_PYTHON) deploy/bench/environments.py --out $(BUILD) $(ENVIRONMENTS_FLAGS)

# To select: make bench-folders FOLDERS_FLAGS="--rows large --size 500".
bench-folders: build ## measure what it costs to send the folder of a program, beside rsync
	$(BENCH_PYTHON) deploy/bench/folders.py --out $(BUILD) $(FOLDERS_FLAGS)

# To select: make compare COMPARE_FLAGS="--rows noop:pool submit:ray". See deploy/bench/compare.py --help.
compare: build ## compare with NATS, a process pool, Celery, Dask, Ray, HyperQueue and earlier releases
	@.ci/install compare
	python=$$(python3 -B .ci/tools.py compare) && "$$python" deploy/bench/compare.py --out $(BUILD) $(COMPARE_FLAGS)

growth: build ## measure how cost grows with the number of tasks, users, schedules and streams, and with graphs
	$(BENCH_PYTHON) deploy/bench/growth.py --out $(BUILD) $(GROWTH_FLAGS)

scale: scale-real scale-sim ## measure and plot how cost and latency grow with the number of nodes

# For SCALE_FLAGS, such as a second binary to compare with, see deploy/bench/scale.py --help.
NODES ?= 3 10 25 50 100
scale-real: build ## the first part of make scale: NODES="3 10 25 50 100" processes
	$(BENCH_PYTHON) deploy/bench/scale.py --nodes $(NODES) --out $(BUILD) $(SCALE_FLAGS)

SIM_NODES ?= 3 50 200
SIM_CROWD ?= 100 1000
SIM_KINDS ?= invited
scale-sim: ## the second part of make scale: SIM_NODES="3 50 200" simulated nodes, then SIM_CROWD="100 1000" full ones; needs 7 GB
	go test ./node/test/sim -run 'Test(Scale|Crowd)$$' -sim.scale '$(SIM_NODES)' -sim.crowd '$(SIM_CROWD)' \
		-sim.kinds '$(SIM_KINDS)' -count 1 -timeout 30m -v

generate: ## generate code and the reference pages; the code for fsm/fsm.proto only if protoc is there
	@if command -v protoc >/dev/null; then $(MAKE) generate-proto; \
	else echo "Without protoc, fsm/internal/record/*.pb.go stay as they are. On Debian: apt-get install protobuf-compiler libprotobuf-dev"; fi
	go generate ./...
	go test ./node/test/manual ./node/test/deploy -run 'TestGenerated|TestMetrics/page' -short -update

generate-proto:
	GOBIN=$(CURDIR)/$(BUILD)/bin go install $(PROTOC_GEN_GO)
	GOBIN=$(CURDIR)/$(BUILD)/bin go install $(PROTOC_GEN_VT)
	PATH=$(CURDIR)/$(BUILD)/bin:$$PATH protoc --go_out=. --go_opt=module=pytasks \
		--go-vtproto_out=. --go-vtproto_opt=module=pytasks,features=marshal+unmarshal+unmarshal_unsafe+size \
		fsm/fsm.proto

clean: ## delete everything that was built
	rm -rf pytasks $(BUILD)
