# Every target installs what it needs, can be repeated, and writes only below .build and the cache (tests/README.md),
# and the extension into the server that PG_CONFIG names.
#
#   PG_CONFIG       the server to use; default: the one that the system has or offers
#   SIZE            ci or full: how much the tests, the gauges (memory, overhead, write-speed, size, scans, hypertable-copy, many-chunks, compression, encodings) and the benches do; default ci
#   ARGS            further arguments of a bench, such as --queries 1,6 (--help lists them)
#   TESTS           files or folders to which make test-all and make test-full are limited
#   OROCHI_TEST_18  1: make test runs the tests of tests/ on PostgreSQL 18 built with assertions, and those of tests/every_major.txt on PG_CONFIG's server;
#                   0: all on PG_CONFIG's server. Default 1, or 0 if PG_CONFIG is set
ifndef PG_CONFIG
OROCHI_TEST_18 ?= 1
endif
SIZE ?= ci
export OROCHI_SIZE := $(SIZE)
MAJOR ?= 18
pg18 := $(CURDIR)/.build/pg18/bin/pg_config
# Released targets that run one test file each. New files get none: use scripts/test server FILE.
single := acceptance approximate basic-sql bloom bulk-changes citus-page cluster-connections cluster-hypertables cluster-maintenance cluster-objects \
  cluster-plans cluster-queries cluster-raft cluster-reads cluster-statements cluster-tables cluster-transactions cluster-writes columnar-scan \
  commit-races compaction copy-faults copy-workers crash differential docs error-fields exhausted-memory extension-upgrade faults fetches \
  functions hot-rows hypertable-crash hypertables inspect jobs join-sizes joined-subqueries known-marks large-writes mover mover-fire objects \
  order parallel-groups parallel-join preload pressure recluster reindex reuse seam shared-cache source-map standby statistics tiers tpch \
  turns vector-aggregate vector-clients vector-indexes vector-join vector-top-n vectors workers

.DEFAULT_GOAL := help
.PHONY: $(single) $(shell sed -nE 's/^([a-z-]+):.*/\1/p' $(firstword $(MAKEFILE_LIST)))

everyday := demo psql stop cluster install package test test-all check-unit lint bench help-all
describe = sed -nE 's/^($(1)):.*\#\# (.*)/  make \1\t\2/p' $(firstword $(MAKEFILE_LIST)) | expand -t 30

help: ## list the everyday targets
	@for target in $(everyday); do $(call describe,'$$target'); done

help-all: ## list all targets, including benchmarks and groups of tests
	@$(call describe,[a-z-]+)
	@echo '  make NAME                   one test file; NAME is one of: $(single)'

demo: ## start a private server with real data and show what Orochi does
	@scripts/demo

psql: ## connect to the demo's server
	@scripts/server psql

stop: ## stop the demo's server and remove its data
	@scripts/server stop

cluster: ## start three private servers that are one cluster (ARGS=--standbys adds failover; scripts/cluster stop ends them)
	@OROCHI_PROFILE=$${OROCHI_PROFILE:-demo} scripts/install
	@scripts/cluster start $(ARGS)

install: ## build the extension and install it into PG_CONFIG's server
	@scripts/install

package: ## build a Debian package for PG_CONFIG's server (ARGS=--check also installs it into a new system and tries it)
	@scripts/package $(ARGS)

check-install: ## install from a git URL (ARGS, default this repository) and run the README's example
	@scripts/check-install $(ARGS)

smoke: ## run the tests that depend on the PostgreSQL version on PG_CONFIG's server
	@scripts/test smoke

ifeq ($(OROCHI_TEST_18),1)
run_tests := scripts/setup source-build && scripts/build-postgres 18 && OROCHI_MORE_PG_CONFIGS=$(pg18) scripts/test
else
run_tests := scripts/test
endif

test: ## run the gate: a fixed set of tests with a fixed seed
	@$(run_tests) gate

test-all: ## also run the slow tests, resuming an unfinished run; TESTS=... selects server tests
	@$(run_tests) all $(TESTS)

test-full: ## full-size fuzz and crash runs, PostgreSQL's own suites and all majors; TESTS=... selects server tests
	@scripts/test-full $(TESTS)

codec-coverage: ## check that the property tests reach every branch of the codecs
	@scripts/codec-coverage

build-times: ## time an edit and, at full size, the demo and CI: fails above the budgets
	@python3 -m benches.extension.build_times $(ARGS)

# How much a table is bloated depends on how fast the mover is beside the writers.
reuse: export OROCHI_RELEASE := $(if $(filter full,$(SIZE)),1,0)

check-unit: ## run only the Rust tests (cargo pgrx test)
	@scripts/test unit

# What tests of full size print are figures.
$(single):
	@scripts/test server tests/*/test_$(subst -,_,$@).py $(if $(filter full,$(SIZE)),-rP)

pipelines: ## the tests of pipelines
	@scripts/test server tests/pipelines $(if $(filter full,$(SIZE)),-rP)

contracts: ## what users of PostgreSQL rely on: privileges, rows, values, time, waits
	@scripts/test server tests/contracts $(if $(filter full,$(SIZE)),-rP)

vector-compat: ## run langchain-postgres, LlamaIndex and Django on the alias extension vector
	@scripts/setup vector-frameworks
	@scripts/test server tests/vectors/check_vector_frameworks.py tests/vectors/test_vector_alias.py

monitoring: ## test metrics, the HTTP endpoint, health checks and the audit log
	@scripts/test server tests/monitoring

mishaps: ## inject faults into a cluster: fails unless health() on another node names each within 15 s
	@scripts/test-full -s tests/monitoring/test_mishaps.py

prometheus: ## scrape three nodes with Debian's Prometheus, run promtool, and kill a node to fire an alert
	@scripts/test server tests/monitoring/test_prometheus.py

status-page: ## test the status page in headless Chromium; screenshots go to .build/screenshots
	@scripts/test server tests/monitoring/test_browser.py

fuzz-parsers: ## fuzz each pipeline parser for FUZZ_SECONDS (default 600)
	@scripts/fuzz-parsers

pipeline-limits: ## time for 20,000 files, and the memory of pipeline workers
	@OROCHI_SIZE=full scripts/test server -s tests/pipelines/test_source_limits.py tests/pipelines/test_source_kafka.py::test_compressed_topic

fuzz-queries: ## random queries on heaps and columnar tables, whose results have to be equal
	@scripts/test server tests/execution/test_query_fuzz.py

upgrade: ## pg_upgrade of a server and of a cluster from 15 to 18
	@scripts/upgrade

upstream: ## PostgreSQL's own regression and isolation suites, of MAJOR (default 18)
	@scripts/upstream $(MAJOR)

lint: ## formatting, clippy, ruff and mypy, without warnings (for every PostgreSQL of 16 to 18 in .build as well)
	@scripts/lint $(filter-out $(PG_CONFIG),$(wildcard $(CURDIR)/.build/pg1[678]/bin/pg_config))

postgres: ## put PostgreSQL MAJOR (15 to 18, default 18) into .build, for PG_CONFIG=.build/pgMAJOR/bin/pg_config
	@scripts/setup $(if $(filter 16,$(MAJOR)),fetched-server,source-build)
	@scripts/build-postgres $(MAJOR)

bench: ## benchmark TPC-H against a heap and DuckDB: fails if a result differs and, at full size, above the limits
	@scripts/gauge bench_tpch $(ARGS)

bench-series: ## the same with queries of time series
	@scripts/gauge bench_series $(ARGS)

bench-chunks: ## the same on a hypertable with columnar chunks
	@scripts/gauge bench_series --chunks 6 $(ARGS)

bench-wide: ## the same with queries of web analytics on a table of 100 columns
	@scripts/gauge bench_wide $(ARGS)

bench-updates: ## benchmark TPC-H with a twentieth of the rows updated against the tables as they were
	@scripts/gauge bench_updates $(ARGS)

bench-tpcds: ## benchmark TPC-DS against a heap and DuckDB
	@scripts/gauge bench_tpcds $(ARGS)

bench-htap: ## run order-entry transactions and analytical queries at once, on columnar tables and on heaps
	@scripts/gauge bench_htap $(ARGS)
bench-chart: ## draw the README's chart from the latest runs of bench, bench-wide and bench-tpcds
	@OROCHI_NO_INSTALL=1 scripts/gauge chart
bench-cluster: ## benchmark TPC-H on a cluster of three against one server
	@scripts/gauge bench_cluster $(ARGS)

vector-kills: ## insert, delete and VACUUM in vector indexes under kill -9, with a standby
	@scripts/test server tests/vectors/test_index_crashes.py

bench-ann: ## compare vector search with pgvector: recall, throughput, builds, inserts and filters
	@scripts/bench-ann $(ARGS)

bench-pipelines: ## compare pipelines with COPY (ARGS=--target=columnar, hypertable or distributed)
	@scripts/gauge bench_pipelines $(ARGS)

pipeline-kills: ## load 200,000 Debezium changes into a cluster under 50 rounds of kill -9
	@OROCHI_SIZE=full scripts/test server tests/pipelines/test_upserts.py -k kills

bench-flights: ## measure columnar tables against heaps (OROCHI_BENCH_SCALE years of flights)
	@scripts/bench-flights

memory: ## measure the memory of loads and of compaction: fails above 1 GB
	@scripts/gauge memory

overhead: ## count what Orochi adds to statements on heaps: fails above 2 %
	@scripts/gauge overhead

write-speed: ## measure small writes, point reads and COPY against a heap: fails below the limits
	@scripts/gauge writes $(ARGS)

change-speed: ## measure large changes, hot rows, spills and new chunks against a heap: fails above the limits
	@scripts/gauge changes $(ARGS)

cluster-speed: ## measure a cluster of three against one plain server: fails below the limits
	@scripts/gauge cluster_speed $(ARGS)

cluster-differential: ## compare random reads and writes on a cluster with one server
	@scripts/test server -s tests/cluster/test_pushdown.py::test_random_reads tests/cluster/test_writes.py::test_random_writes

cluster-applications: ## test Django, Alembic, SET ROLE and row security through every node, with SCRAM
	@scripts/test server tests/cluster/test_frameworks.py tests/cluster/test_session.py

failover: ## inject total and partial machine failures under load: fails if a commit is lost or failover is slow
	@scripts/gauge failover failover $(ARGS)

switchover: ## measure the write pause of switchovers in a rolling restart
	@scripts/gauge failover switchover $(ARGS)

bench-standby: ## measure the cost of synchronous standbys in pgbench
	@scripts/gauge failover cost $(ARGS)

cluster-restore: ## back up and restore a cluster with pgBackRest, at full size
	@OROCHI_SIZE=full scripts/test server tests/cluster/test_backup.py tests/cluster/test_ctl_backup.py

shard-moves: ## move and split shards under load and kill every step; measure the pause and the copy rate
	@scripts/test server tests/cluster/test_moves.py tests/cluster/test_resharding.py tests/cluster/test_move_crashes.py
	@scripts/gauge shard_moves $(ARGS)
	@scripts/gauge resharding $(ARGS)

grow: ## grow a Django application from one server to several, under load
	@scripts/gauge grow

scale-out: ## measure the busiest node's CPU time with 2, 4 and 8 nodes
	@scripts/gauge scale_out $(ARGS)

cluster-tpcds: ## compare TPC-DS on a cluster of three with one server: fails if a query is much slower
	@scripts/gauge cluster_tpcds $(ARGS)

size: ## measure bytes of columnar tables against DuckDB's file: fails above the limits
	@scripts/gauge size

bench-approximate: ## measure approximate aggregates relative to exact ones: fails above the limits
	@scripts/gauge approximate $(ARGS)

scans: ## measure COPY, scans and look-ups against a heap: fails above the limits
	@scripts/gauge scans

hypertable-copy: ## measure COPY into hypertables against heaps: fails above the limits
	@scripts/gauge hypertables

continuous-aggregates: ## compare continuous aggregates with their queries under crashes; measure queries, ingest and refresh
	@scripts/test server tests/timeseries/test_continuous_random.py tests/timeseries/test_continuous_cluster.py
	@scripts/gauge continuous_aggregates $(ARGS)

cold-reads: ## measure requests, bytes and time of cold reads with 20 ms of latency: fails above the limit
	@scripts/gauge cold_reads

many-chunks: ## measure planning of hypertables with many chunks against few: fails above the limit
	@scripts/gauge many_chunks

compression: ## measure compress_chunk against COPY, and during concurrent writes, and packed indexes: fails above the limits
	@scripts/gauge compression
	@scripts/gauge packed_indexes

gauges: size scans encodings hypertable-copy many-chunks ## measure size, scans, copies and planning: what is to be run before a release

encodings: ## print ratio and decode rate of the encodings against other libraries
	@scripts/setup build gauge
	@/usr/bin/python3 -m benches.storage.encodings
