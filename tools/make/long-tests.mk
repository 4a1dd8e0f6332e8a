# The tests that are too long for CI. `make help-long` lists them.

##@ Test for longer

.PHONY: test-full
test-full: ## the workspace's tests, with five times as many steps in the longest random ones
	KVWATCH_FULL=1 IMAGES=500 KVWATCH_TEST_LIMIT=600 $(MAKE) test-workspace

# `--tests` leaves out the doc tests, where `ignore` marks code that does not compile.
.PHONY: test-ignored
test-ignored: export CARGO_INCREMENTAL ?= 0
test-ignored: packages ## every test of the workspace with the attribute `ignore`, one at a time; needs a quiet machine
	KVWATCH_TEST_LIMIT=600 RUST_TEST_THREADS=1 $(TEST) $(LIMITED) --no-fail-fast --tests -- --ignored

.PHONY: soak
soak: ## ten minutes of random rounds on real threads, judged (MINUTES=n for more); and ten times the models
	$(MAKE) models KVWATCH_SCHEDULES=$(or $(SCHEDULES),5000)
	$(CARGO) run --release -p kvwatch-tests --bin soak $(MINUTES)
	CLOSES=$(or $(CLOSES),100000) ROUND_SECONDS=60 $(TEST) --test engine -- closes:: orderings:: wake_up

.PHONY: soak-command
soak-command: ## `test-command` with 20 kills of the server under a browser and of `kvwatch run` (KILLS=n), 200 events under nginx, and the cost of the page's frames
	KILLS=$(or $(KILLS),20) FRAMES=10 EVENTS=200 PYTEST_ADDOPTS='--numprocesses 0 --timeout 0 -s' $(MAKE) test-command

.PHONY: histories
histories: ## 2,000 random histories of each embedded source (HISTORIES=n, SEED=n), 300 over HTTP and 100 of the etcd source
	HISTORIES=$(or $(HISTORIES),2000) $(TEST) --test sources -- --skip etcd_source --skip http --skip freshness
	HISTORIES=$(or $(HTTP_HISTORIES),300) $(TEST) --test sources -- http --skip freshness
	HISTORIES=$(or $(ETCD_HISTORIES),100) $(TEST) --test sources -- etcd_source --skip freshness

.PHONY: freshness
freshness: ## 300 histories of slow links, frozen followers and migrations for each source with an age (HISTORIES=n)
	HISTORIES=$(or $(HISTORIES),300) $(TEST) --test sources -- freshness --test-threads 1
	$(TEST) --test http --test postgres -- --ignored fresh::

.PHONY: grant-histories
grant-histories: ## 1,000 histories with random rules on each database, judged by SQL (HISTORIES=n, SEED=n)
	HISTORIES=$(or $(HISTORIES),1000) PYTEST_ADDOPTS='--timeout 0 -rP' $(MAKE) test-command T=_histories.py

.PHONY: incremental-histories
incremental-histories: ## 500 histories of an index behind `run --incremental` on each database, judged by SQL (HISTORIES=n, SEED=n)
	HISTORIES=$(or $(HISTORIES),500) PYTEST_ADDOPTS='--timeout 0 -rP' $(MAKE) test-command T=test_incremental_

.PHONY: failure-histories
failure-histories: ## 500 histories of outages, refusals and kills in each mode of `run` (HISTORIES=n, SEED=n)
	HISTORIES=$(or $(HISTORIES),500) PYTEST_ADDOPTS='--timeout 0' $(MAKE) test-command T=test_failures_random.py

.PHONY: slot-histories
slot-histories: ## 300 histories of `run --slot` with failures, kills, crashes, migrations and a spare, and 300 of a load (HISTORIES=n, SEED=n, KVWATCH_PG_BIN=directory)
	HISTORIES=$(or $(HISTORIES),300) PYTEST_ADDOPTS='--timeout 0 -rP' $(MAKE) test-command T=test_slot_random

.PHONY: rocksdb-test
rocksdb-test: | $(ROCKSDB_DIR) ## 200 random histories of each kind on RocksDB (HISTORIES=n, SEED=n)
	$(call ROCKSDB,test) --tests -- --nocapture

.PHONY: postgres-histories
postgres-histories: ## random schemas, outages and failovers on PostgreSQL, and its slow tests (HISTORIES=n, SEED=n, KVWATCH_PG_BIN=directory)
	@$(MAKE) -s packages DEBIAN_PACKAGES='openssl postgresql'
	KVWATCH_PG_HISTORIES=$(or $(HISTORIES),400) KVWATCH_PG_SEED=$(or $(SEED),0) \
	  $(CARGO) test -p kvwatch-postgres --test postgres -- --include-ignored
	HISTORIES=$(or $(HISTORIES),300) $(TEST) --test sources -- outages_of_postgres
	HISTORIES=$(or $(HISTORIES),100) $(TEST) --test sources -- outages_of_polled_postgres

.PHONY: postgres-tools
postgres-tools: ## real Django, Alembic and pgbench beside a PostgreSQL follower, and a failover (T=django for one, RUNS=n); installs them
	@$(MAKE) -s packages DEBIAN_PACKAGES='postgresql python3-venv'
	$(if $(KVWATCH),,$(CARGO) build -p kvwatch-cli)
	databases/postgres/tests/tools/run $(T)

.PHONY: sqlite-twins
sqlite-twins: ## 5,000 random histories on a watched SQLite file and an unwatched twin (HISTORIES=n, SEED=n)
	@# Half of the time goes into compiling SQL, which allocates much. These settings rebuild SQLite, and change no result.
	LIBSQLITE3_FLAGS=-DSQLITE_DEFAULT_MEMSTATUS=0 \
	GLIBC_TUNABLES=glibc.malloc.tcache_count=30000:glibc.malloc.trim_threshold=268435456:glibc.malloc.mmap_threshold=33554432 \
	HISTORIES=$(or $(HISTORIES),5000) $(TEST) --config profile.test.package.kvwatch-sqlite.opt-level=1 --test twin -- --nocapture

.PHONY: sqlite-tools
sqlite-tools: ## real Django, Alembic and peewee migrations beside a SQLite follower (RUNS=n); installs them from PyPI
	@$(MAKE) -s packages DEBIAN_PACKAGES=python3-venv
	CARGO='$(CARGO)' databases/sqlite/tests/frameworks/run

.PHONY: crashes
crashes: ## kill -9 the server and writers of watched databases fifty times under load, judged (KILLS=n for more)
	KVWATCH_FULL=1 KILLS=$(or $(KILLS),50) $(TEST) --test etcd -- crash:: --nocapture
	KVWATCH_CRASHES=$(or $(KILLS),50) $(CARGO) test -p kvwatch-redb --test crashes
	KVWATCH_SQLITE_ROUNDS=$$(( $(or $(KILLS),50) / 5 )) $(CARGO) test -p kvwatch-sqlite --test sqlite processes

.PHONY: linearizable
linearizable: ## fifty histories of eight clients and a killed server, judged (HISTORIES=n, SEED=n)
	HISTORIES=$(or $(HISTORIES),50) CALLS=250 SEED=$(or $(SEED),1) $(TEST) --test etcd -- linearizable:: --nocapture

.PHONY: chaos
chaos: storm ## half an hour of failing etcd members under a source and a proxy (SECONDS=n for more)
	KVWATCH_FULL=1 CHAOS_SECONDS=$(or $(SECONDS),1800) $(TEST) --test etcd -- members_fail --nocapture
	RESTORES=20 LAGGING=1500 LINK_CUTS=1000 CALL_CUTS=20000 \
	  $(TEST) --test etcd --test memory -- --nocapture --test-threads 1 restored_backup_ends \
	  member_that_is_behind thousand_connections no_call_waits

.PHONY: storm
storm: packages ## 10,000 old clients resume at a proxy, within its limit of watches; needs a quiet machine
	STORM=10000 $(TEST) --test etcd -- --nocapture storm_of_old_clients

.PHONY: fuzz
fuzz: ## ten minutes of each fuzz target (SECONDS=n for more); needs nightly Rust and cargo-fuzz
	for target in selectors operations; do \
	  mkdir -p tests/fuzz/found/$$target; \
	  $(CARGO) +nightly fuzz run --fuzz-dir tests/fuzz $$target tests/fuzz/found/$$target tests/fuzz/corpus/$$target -- \
	    -max_total_time=$(or $(SECONDS),600) -max_len=2048 || exit 1; \
	done

.PHONY: mutants
mutants: packages python ## check that the tests notice 400 seeded bugs (FAULTS=n), another choice with SEED=n; hours
	@$(MAKE) -s packages DEBIAN_PACKAGES='chromium chromium-driver jq nginx-light sqlite3'
	@$(MAKE) -s pytest
	@command -v cargo-mutants >/dev/null || $(CARGO) install --locked cargo-mutants
	@command -v cargo-nextest >/dev/null || $(CARGO) install --locked cargo-nextest
	tests/mutants/run $(or $(FAULTS),400) $(or $(SEED),1)

# Real threads, and nothing modelled. Some leak a watcher on purpose: tests/memory looks for leaks.
CHECKED := promises:: cases:: threads::

.PHONY: valgrind
valgrind: ## the library's tests under valgrind; installs it if it is missing
	$(MAKE) packages DEBIAN_PACKAGES=valgrind
	binary=$$($(TEST) -q --test engine --no-run --message-format=json \
	    | sed -n '/"kind":\["test"\]/s/.*"executable":"\([^"]*\)".*/\1/p'); \
	valgrind -q --error-exitcode=9 --fair-sched=yes $$binary --test-threads 1 $(CHECKED)

.PHONY: bounds
bounds: ## the most memory that large values, transactions, replays and clients that do not read take
	$(TEST) --test memory --test etcd_memory -- --nocapture --test-threads 1
	$(TEST) --test etcd -- crowd:: --nocapture

# Debian's LLVM reads what Rust's writes as long as their formats agree.
LLVM := 19
COVERED := -p kvwatch-core -p kvwatch-tests --all-features

.PHONY: coverage
coverage: ## which lines of core/src the tests reach; installs Debian's llvm-19 if it is missing
	$(MAKE) packages DEBIAN_PACKAGES=llvm-$(LLVM)
	rm -rf target/coverage/profiles
	RUSTFLAGS="-C instrument-coverage" CARGO_TARGET_DIR=target/coverage \
	  LLVM_PROFILE_FILE="$(CURDIR)/target/coverage/profiles/%p-%m.profraw" \
	  $(CARGO) test -q $(COVERED)
	llvm-profdata-$(LLVM) merge -sparse target/coverage/profiles/*.profraw -o target/coverage/all.profdata
	llvm-cov-$(LLVM) report -instr-profile=target/coverage/all.profdata \
	  $$(RUSTFLAGS="-C instrument-coverage" CARGO_TARGET_DIR=target/coverage \
	     $(CARGO) test -q $(COVERED) --no-run --message-format=json \
	     | sed -n 's/.*"executable":"\([^"]*\)".*/-object \1/p') \
	  --show-region-summary=false --sources core/src

##@ Test with other programs

.PHONY: etcd-suites
etcd-suites: ## etcd's own test suites against the server (T=pattern); installs Go and etcd's sources from Debian
	$(MAKE) packages DEBIAN_PACKAGES='golang-etcd-server-dev golang-go etcd-client'
	$(BUILD_SERVER)
	tests/etcd-suites/run target/release/kvwatch-server $(or $(T),.)

.PHONY: client-suites
client-suites: ## the test suites of client libraries, on the server and on etcd (C="aetcd patroni" for some)
	$(MAKE) packages DEBIAN_PACKAGES='etcd-client etcd-server iproute2 libprotobuf-dev protobuf-compiler python3-venv'
	$(BUILD_SERVER)
	tests/clients/run target/release/kvwatch-server $(C)

.PHONY: products
products: ## Kubernetes, Patroni, Vault, Traefik and CoreDNS on the server (P=vault for one); needs micromamba
	@$(MAKE) -s packages DEBIAN_PACKAGES='curl openssl etcd-client etcd-server'
	tests/products/run $(P)

.PHONY: sqlx
sqlx: ## one program that uses kvwatch-sqlite and sqlx, which share one SQLite
	$(CARGO) run -q --locked --manifest-path databases/sqlite/beside-sqlx/Cargo.toml --target-dir target/sqlx
