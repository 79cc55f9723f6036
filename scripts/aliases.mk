# Released make targets, which keep working but are not listed. Add none: use make bench NAME=... or make test-all TESTS=...

# Each runs one test file.
single := acceptance approximate bloom bulk-changes citus-page cluster-connections cluster-hypertables cluster-maintenance cluster-objects \
  cluster-plans cluster-queries cluster-raft cluster-reads cluster-statements cluster-tables cluster-transactions cluster-writes columnar-scan \
  commit-races compaction copy-faults copy-workers crash differential docs error-fields exhausted-memory extension-upgrade faults fetches \
  functions hot-rows hypertable-crash hypertables inspect jobs join-sizes joined-subqueries known-marks large-writes mover mover-fire objects \
  order parallel-groups parallel-join preload pressure recluster reindex reuse seam shared-cache source-map standby statistics tiers tpch \
  turns vector-aggregate vector-clients vector-indexes vector-join vector-top-n vectors workers

.PHONY: $(single) $(shell sed -nE 's/^([a-z-]+):.*/\1/p' scripts/aliases.mk)

# How much a table is bloated depends on how fast the mover is beside the writers.
reuse: export OROCHI_RELEASE := $(if $(filter full,$(SIZE)),1,0)

# What tests of full size print are figures.
$(single):
	@scripts/test server tests/*/test_$(subst -,_,$@).py $(if $(filter full,$(SIZE)),-rP)

basic-sql:
	@scripts/test server tests/sql $(if $(filter full,$(SIZE)),-rP)

smoke:
	@scripts/test smoke

codec-coverage:
	@scripts/codec-coverage

build-times:
	@python3 -m benches.extension.build_times $(ARGS)

pipelines:
	@scripts/test server tests/pipelines $(if $(filter full,$(SIZE)),-rP)

contracts:
	@scripts/test server tests/contracts $(if $(filter full,$(SIZE)),-rP)

vector-compat:
	@scripts/setup vector-frameworks
	@scripts/test server tests/vectors/check_vector_frameworks.py tests/vectors/test_vector_alias.py

monitoring:
	@scripts/test server tests/monitoring

mishaps:
	@scripts/test-full -s tests/monitoring/test_mishaps.py

prometheus:
	@scripts/test server tests/monitoring/test_prometheus.py

status-page:
	@scripts/test server tests/monitoring/test_browser.py

fuzz-parsers:
	@scripts/fuzz-parsers

pipeline-limits:
	@OROCHI_SIZE=full scripts/test server -s tests/pipelines/test_source_limits.py tests/pipelines/test_source_kafka.py::test_compressed_topic

fuzz-queries:
	@scripts/test server tests/execution/test_query_fuzz.py

bench-series:
	@scripts/gauge bench_series $(ARGS)

bench-chunks:
	@scripts/gauge bench_series --chunks 6 $(ARGS)

bench-wide:
	@scripts/gauge bench_wide $(ARGS)

bench-updates:
	@scripts/gauge bench_updates $(ARGS)

bench-tpcds:
	@scripts/gauge bench_tpcds $(ARGS)

bench-htap:
	@scripts/gauge bench_htap $(ARGS)

bench-chart:
	@OROCHI_NO_INSTALL=1 scripts/gauge chart

bench-cluster:
	@scripts/gauge bench_cluster $(ARGS)

vector-kills:
	@scripts/test server tests/vectors/test_index_crashes.py

bench-ann:
	@scripts/gauge $(if $(filter recall,$(ARGS)),ann-recall,ann) $(filter-out recall,$(ARGS))

bench-pipelines:
	@scripts/gauge bench_pipelines $(ARGS)

pipeline-kills:
	@OROCHI_SIZE=full scripts/test server tests/pipelines/test_upserts.py -k kills

bench-flights:
	@scripts/bench-flights

memory:
	@scripts/gauge memory

overhead:
	@scripts/gauge overhead

write-speed:
	@scripts/gauge writes $(ARGS)

change-speed:
	@scripts/gauge changes $(ARGS)

cluster-speed:
	@scripts/gauge cluster_speed $(ARGS)

cluster-differential:
	@scripts/test server -s tests/cluster/test_pushdown.py::test_random_reads tests/cluster/test_writes.py::test_random_writes

cluster-applications:
	@scripts/test server tests/cluster/test_frameworks.py tests/cluster/test_session.py

failover:
	@scripts/gauge failover failover $(ARGS)

switchover:
	@scripts/gauge failover switchover $(ARGS)

bench-standby:
	@scripts/gauge failover cost $(ARGS)

cluster-restore:
	@OROCHI_SIZE=full scripts/test server tests/cluster/test_backup.py tests/cluster/test_ctl_backup.py

shard-moves:
	@scripts/test server tests/cluster/test_moves.py tests/cluster/test_resharding.py tests/cluster/test_move_crashes.py
	@scripts/gauge shard_moves $(ARGS)
	@scripts/gauge resharding $(ARGS)

grow:
	@scripts/gauge grow

scale-out:
	@scripts/gauge scale_out $(ARGS)

cluster-tpcds:
	@scripts/gauge cluster_tpcds $(ARGS)

size:
	@scripts/gauge size

bench-approximate:
	@scripts/gauge approximate $(ARGS)

scans:
	@scripts/gauge scans

hypertable-copy:
	@scripts/gauge hypertables

continuous-aggregates:
	@scripts/test server tests/timeseries/test_continuous_random.py tests/timeseries/test_continuous_cluster.py
	@scripts/gauge continuous_aggregates $(ARGS)

cold-reads:
	@scripts/gauge cold_reads

many-chunks:
	@scripts/gauge many_chunks

compression:
	@scripts/gauge compression
	@scripts/gauge packed_indexes

gauges: size scans encodings hypertable-copy many-chunks

encodings:
	@scripts/setup build gauge
	@/usr/bin/python3 -m benches.storage.encodings
