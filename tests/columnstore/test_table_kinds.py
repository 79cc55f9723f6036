"""Columnstore indexes on partitioned tables, hypertables, distributed tables and mirrors, and with privileges."""

import re
from contextlib import ExitStack, closing

import pytest

from harness import process, settings
from harness.columnstore_tables import (
    DEFINITION,
    INDEXED,
    ROWS,
    await_older_snapshots,
    check,
    check_writes,
    compare,
    cover,
    coverage,
    create_indexed_table,
    create_table,
    fingerprint,
    insert,
    notices,
    reference,
    session_without_maintenance,
    stripe_shares,
    write,
)
from harness.mirrors import Pair, source_server
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

CREATE_INDEX = f"CREATE INDEX t_cs ON t USING columnstore ({INDEXED})"
CREATE_CONCURRENTLY = f"CREATE INDEX CONCURRENTLY t_cs ON t USING columnstore ({INDEXED})"
BOTH_BUILDS = pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY], ids=["blocking", "concurrent"])
GROUPED = "SELECT label, count(*), sum(amount), max(n) FROM t WHERE id > 15 GROUP BY 1 ORDER BY 1"


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


# Partitioning and inheritance


def create_partitioned(session):
    """Two partitions, of which the second has a dropped column and another column order."""
    ok(session, f"""CREATE TABLE t ({DEFINITION}) PARTITION BY RANGE (id); CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (3001);
        CREATE TABLE t2 (gone int, note text, label varchar(20), amount numeric(10,2), n int, id int NOT NULL); ALTER TABLE t2 DROP gone;
        ALTER TABLE t ATTACH PARTITION t2 FOR VALUES FROM (3001) TO (7000); {insert('t', 1, 6000)}""")
    await_older_snapshots(session)


@pytest.mark.gate
def test_partitioned_table(session):
    create_partitioned(session)
    assert notices(session, CREATE_INDEX) == []
    assert check(session) == [100, 100]
    assert compare(session, "SELECT sum(n) FROM t WHERE id > 4000") == [100]
    ok(session, "UPDATE t SET id = id + 3000 WHERE id BETWEEN 100 AND 110")
    assert max(compare(session, GROUPED)) < 100
    check_writes(session, scans=2)


def test_attach_and_detach(session):
    create_partitioned(session)
    ok(session, CREATE_INDEX)
    ok(session, f"PREPARE q AS {fingerprint()}; EXECUTE q")
    ok(session, "ALTER TABLE t DETACH PARTITION t2 CONCURRENTLY")
    assert stripe_shares(session, "EXECUTE q") == [100]
    ok(session, "DELETE FROM t2 WHERE id = 4000")
    assert 0 < check(session, "t2")[0] < 100
    ok(session, f"CREATE TABLE t3 (LIKE t2); {insert('t3', 7000, 10000)}")
    ok(session, "ALTER TABLE t ATTACH PARTITION t2 FOR VALUES FROM (3001) TO (7000); ALTER TABLE t ATTACH PARTITION t3 DEFAULT")
    assert ok(session, "SELECT table_name FROM orochi.columnstore_status('t_cs')") == [("t1",), ("t2",), ("t3",)]
    assert ok(session, "EXECUTE q") == reference(session, fingerprint())
    check_writes(session, scans=3)


def test_partitions_indexed_concurrently(session):
    create_partitioned(session)
    ok(session, f"CREATE INDEX t_cs ON ONLY t USING columnstore ({INDEXED})")
    assert check(session) == []
    for count, partition in enumerate(("t1", "t2"), 1):
        ok(session, f"CREATE INDEX CONCURRENTLY {partition}_cs ON {partition} USING columnstore ({INDEXED})")
        ok(session, f"ALTER INDEX t_cs ATTACH PARTITION {partition}_cs")
        assert check(session) == [100] * count
    ok(session, "REINDEX INDEX CONCURRENTLY t_cs")
    assert check(session) == [100, 100]
    assert notices(session, "ALTER TABLE t DROP n") == ['NOTICE:  dropping the column also drops columnstore index "t_cs"']


def test_partitions_of_mixed_kinds(session):
    create_partitioned(session)
    ok(session, f"""CREATE TABLE t3 PARTITION OF t FOR VALUES FROM (7000) TO (9000) USING columnar;
        CREATE TABLE t4 PARTITION OF t DEFAULT PARTITION BY HASH (id); CREATE TABLE t5 PARTITION OF t4 FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        {insert('t', 7000, 12000)}""")
    await_older_snapshots(session)
    assert notices(session, CREATE_INDEX) == []
    assert check(session) == [100] * 3
    ok(session, "SET enable_partitionwise_aggregate = on; SET enable_partitionwise_join = on")
    assert compare(session, GROUPED) == [100] * 3
    assert compare(session, "SELECT count(*), sum(a.n + b.amount) FROM t a JOIN t b USING (id)") == [100] * 6
    check_writes(session, scans=3)


def test_partitions_pruned_at_run_time(session):
    create_partitioned(session)
    ok(session, CREATE_INDEX)
    ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE q(int) AS SELECT sum(n) FROM t WHERE id > $1")
    for bound, scans in ((10, 2), (4000, 1), (9000, 0)):
        assert ok(session, f"EXECUTE q({bound})") == reference(session, f"SELECT sum(n) FROM t WHERE id > {bound}")
        assert stripe_shares(session, f"EXECUTE q({bound})") == [100] * scans


def test_inheritance(session):
    create_indexed_table(session)
    ok(session, f"CREATE TABLE other (extra int); CREATE TABLE child () INHERITS (other, t); {insert('child', 3001, 6000)}")
    assert check(session) == [100]
    ok(session, f"CREATE INDEX ON child USING columnstore ({INDEXED})")
    cover(session, "child")
    assert check(session) == [100, 100]
    assert compare(session, fingerprint("ONLY t")) == [100]
    ok(session, "DELETE FROM t WHERE id % 3000 = 7")
    assert max(check(session)) < 100
    assert compare(session, "SELECT tableoid::regclass, sum(n) FROM t GROUP BY 1 ORDER BY 1") == []


# Hypertables


def create_hypertable(session):
    """Three chunks, and the plain table `twin` with the same rows."""
    ok(session, f"CREATE TABLE t ({DEFINITION}); CREATE TABLE twin (LIKE t)")
    ok(session, "SELECT orochi.create_hypertable('t', 'id', 3000, create_default_indexes => false)")
    on_both(session, insert("{0}", 1, 8999))
    await_older_snapshots(session)


def on_both(session, statement):
    for table in ("t", "twin"):
        ok(session, statement.format(table))


def check_twin(session):
    assert ok(session, fingerprint()) == reference(session, fingerprint("twin"))
    compare(session, GROUPED)
    return check(session)


def chunks(session):
    return [name for (name,) in ok(session, "SELECT orochi.show_local_chunks('t')")]


@BOTH_BUILDS
def test_hypertable(session, statement):
    create_hypertable(session)
    assert notices(session, statement) == []
    assert check_twin(session) == [100] * 3
    on_both(session, insert("{0}", 9000, 11900))
    assert sorted(check_twin(session)) == [0, 100, 100, 100]
    check_writes(session, scans=4)
    ok(session, "SELECT orochi.drop_chunks('t', older_than => 3000)")
    assert check(session) == [100] * 3
    ok(session, "REINDEX INDEX CONCURRENTLY t_cs")
    assert check(session) == [100] * 3
    ok(session, "DROP INDEX t_cs")
    assert compare(session, fingerprint()) == []


def test_indexed_table_becomes_hypertable(session):
    create_indexed_table(session, rows=8900)
    before = ok(session, fingerprint())
    ok(session, "SELECT orochi.create_hypertable('t', 'id', 3000, migrate_data => true)")
    assert ok(session, fingerprint()) == before
    check_writes(session, scans=3)


@pytest.mark.gate
def test_compress_and_decompress(session):
    create_hypertable(session)
    ok(session, CREATE_INDEX)
    chunk = chunks(session)[0]
    ok(session, "SELECT orochi.compress_chunk(%s)", (chunk,))
    assert check_twin(session) == [100, 100]
    on_both(session, "UPDATE {0} SET n = -1 WHERE id < 50; DELETE FROM {0} WHERE id BETWEEN 100 AND 200; " + insert("{0}", 150, 160))
    ok(session, "VACUUM (INDEX_CLEANUP on, ANALYZE) t")
    ok(session, "SELECT orochi.compress_chunk(%s)", (chunk,))
    assert check_twin(session) == [100, 100]
    ok(session, "SELECT orochi.decompress_chunk(%s)", (chunk,))
    check_twin(session)
    cover(session)
    assert check_twin(session) == [100] * 3


@BOTH_BUILDS
def test_index_created_after_compression(session, statement):
    create_hypertable(session)
    ok(session, "SELECT orochi.compress_chunk(%s)", (chunks(session)[0],))
    await_older_snapshots(session)
    ok(session, statement)
    assert check_twin(session) == [100, 100]
    ok(session, "SELECT orochi.decompress_chunk(%s)", (chunks(session)[0],))
    check_writes(session, scans=3)


@pytest.mark.parametrize("is_compressed", [False, True], ids=["heap", "compressed"])
def test_merge_chunks(session, is_compressed):
    create_hypertable(session)
    ok(session, CREATE_INDEX)
    on_both(session, "DELETE FROM {0} WHERE id % 1000 = 0")
    if is_compressed:
        ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_local_chunks('t') c")

    def is_merged():
        await_older_snapshots(session)
        ok(session, "CALL orochi.merge_chunks('t', 12000, 12000)")
        return len(chunks(session)) == 1

    process.wait_until(is_merged, 60, "the chunks are merged")
    check_twin(session)
    ok(session, "SELECT orochi.decompress_chunk(c) FROM orochi.show_local_chunks('t') c")
    check_writes(session)


def test_continuous_aggregate(session):
    create_hypertable(session)
    ok(session, CREATE_INDEX)
    query = "SELECT orochi.time_bucket(2, id) AS bucket, sum(amount) AS total, count(n) AS samples FROM {} GROUP BY 1"
    ok(session, f"CREATE MATERIALIZED VIEW rollup WITH (timescaledb.continuous) AS {query.format('t')} WITH NO DATA")

    def check_rollup():
        assert ok(session, "TABLE rollup ORDER BY 1") == reference(session, f"{query.format('twin')} ORDER BY 1")

    check_rollup()
    # A function computes the stale buckets, so EXPLAIN does not show its scans.
    index_reads = "SELECT sum(pg_stat_get_xact_blocks_fetched(index_name)) FROM orochi.columnstore_status('t')"
    ok(session, "BEGIN")
    reads = [int(ok(session, f"{statement}; {index_reads}")[0][0]) for statement in ("SELECT", "SELECT", "TABLE rollup")]
    ok(session, "COMMIT")
    assert reads[2] - reads[1] > reads[1] - reads[0]
    for _ in range(2):
        ok(session, "CALL orochi.refresh_continuous_aggregate('rollup', NULL, NULL)")
        check_rollup()
        on_both(session, "UPDATE {0} SET amount = amount + 1 WHERE id % 2000 = 0")
        check_rollup()
        cover(session)
    assert check_twin(session) == [100] * 3


# Clusters


def cluster_stripe_shares(session):
    """Like stripe_shares, but for the plans of all nodes, which EXPLAIN has only as text."""
    plan = "\n".join(line for (line,) in ok(session, f"EXPLAIN (ANALYZE, VERBOSE) {fingerprint()}"))
    return [int(share) for share in re.findall(r"Blocks from Stripes: (\d+)%", plan)]


class Nodes:
    """A session on each node of a cluster."""

    def __init__(self, sessions):
        self.sessions = sessions
        self.first = sessions[0]

    def local_heaps(self):
        """Each nonempty heap of the table t, with the session of its node."""
        query = "SELECT table_name FROM orochi.columnstore_status('t') WHERE blocks > 0"
        return [(session, name) for session in self.sessions for (name,) in ok(session, query)]

    def await_older_snapshots(self):
        for session in self.sessions:
            await_older_snapshots(session)

    def cover(self):
        for session, name in self.local_heaps():
            cover(session, name)

    def check(self):
        """Compares t with its twin through each node. Returns the coverage of its heaps."""
        expected = [reference(self.first, query) for query in (fingerprint("twin"), GROUPED.replace("FROM t", "FROM twin"))]
        for session in self.sessions:
            assert [ok(session, query) for query in (fingerprint(), GROUPED)] == expected
        for session, name in self.local_heaps():
            assert ok(session, "SELECT * FROM orochi.columnstore_check(%s)", (name,)) == []
        return [coverage(session, name) for session, name in self.local_heaps()]

    def check_writes(self, heaps):
        self.cover()
        assert self.check() == [1] * heaps
        for session, _ in self.local_heaps():
            assert set(cluster_stripe_shares(session)) == {100}
        write(self.sessions[1])
        write(self.first, "twin")
        assert 0 < min(self.check()) < 1
        self.cover()
        assert self.check() == [1] * heaps


@pytest.fixture
def nodes(cluster):
    with ExitStack() as stack:
        made = Nodes([stack.enter_context(closing(cluster.connect(number))) for number in (1, 2, 3)])
        create_table(made.first, rows=12000)
        create_table(made.first, "twin", rows=12000)
        yield made
    cluster.query("DROP TABLE t, twin")


#: The call, and the number of heaps that it creates.
DISTRIBUTIONS = {
    "hash": ("create_distributed_table('t', 'id', 3, colocate_with => 'none')", 3),
    "reference": ("create_reference_table('t')", 3),
    "single_shard": ("create_distributed_table('t', NULL)", 1),
}


@pytest.mark.parametrize("kind", DISTRIBUTIONS)
def test_index_before_distribution(nodes, kind):
    call, heaps = DISTRIBUTIONS[kind]
    ok(nodes.first, CREATE_INDEX)
    ok(nodes.first, f"SELECT orochi.{call}")
    nodes.check()
    nodes.check_writes(heaps)
    ok(nodes.first, "SELECT orochi.undistribute_table('t')")
    assert ok(nodes.first, fingerprint()) == ok(nodes.first, fingerprint("twin"))
    check_writes(nodes.first)


@BOTH_BUILDS
@pytest.mark.parametrize("kind", DISTRIBUTIONS)
def test_index_after_distribution(nodes, kind, statement):
    call, heaps = DISTRIBUTIONS[kind]
    ok(nodes.first, f"SELECT orochi.{call}")
    ok(nodes.sessions[1], statement)
    nodes.check()
    nodes.check_writes(heaps)
    ok(nodes.sessions[2], "REINDEX INDEX CONCURRENTLY t_cs")
    assert nodes.check() == [1] * heaps
    ok(nodes.sessions[2], "DROP INDEX t_cs")
    for session in nodes.sessions:
        assert cluster_stripe_shares(session) == []


@BOTH_BUILDS
def test_build_covers_all_nodes(nodes, statement):
    """Or says that it does not."""
    ok(nodes.first, "SELECT orochi.create_distributed_table('t', 'id', 3, colocate_with => 'none')")
    nodes.await_older_snapshots()
    reported = notices(nodes.first, statement)
    assert reported or min(nodes.check()) > 0


def test_move_and_split(nodes):
    ok(nodes.first, "ALTER TABLE t ADD PRIMARY KEY (id)")
    ok(nodes.first, "SELECT orochi.create_distributed_table('t', 'id', 2, colocate_with => 'none')")
    ok(nodes.first, CREATE_INDEX)
    nodes.cover()
    ok(nodes.first, "SELECT orochi.move_shard('t', 0, node % 3 + 1) FROM orochi.shards WHERE table_name = 't'::regclass AND shard = 0")
    nodes.check()
    nodes.check_writes(2)
    ok(nodes.first, "SELECT orochi.split_shards('t', 4)")
    nodes.check()
    nodes.check_writes(4)


def test_distributed_hypertable(nodes):
    ok(nodes.first, "SELECT orochi.create_distributed_table('t', 'label', 2, colocate_with => 'none')")
    ok(nodes.first, "TRUNCATE t")
    ok(nodes.first, "SELECT orochi.create_hypertable('t', 'id', 7000)")
    ok(nodes.first, CREATE_INDEX)
    ok(nodes.sessions[2], insert("t", 1, 12000))
    nodes.check_writes(4)


def test_shards_are_covered_in_the_background(cluster, nodes):
    """The nodes that only received the DDL must start their maintenance too."""
    ok(nodes.first, "SELECT orochi.create_distributed_table('t', 'id', 3, colocate_with => 'none')")
    try:
        for server in cluster.servers:
            server.query("ALTER SYSTEM SET orochi.columnstore_naptime_ms = 50")
            server.reload()
        ok(nodes.first, CREATE_INDEX)
        on_both(nodes.first, "DELETE FROM {0} WHERE id % 10 = 0")
        process.wait_until(lambda: all(coverage(session, name) == 1 for session, name in nodes.local_heaps()), 120, "all shards are covered")
    finally:
        for server in cluster.servers:
            server.query("ALTER SYSTEM RESET orochi.columnstore_naptime_ms")
            server.reload()
    assert nodes.check() == [1] * 3


# Mirrors


def test_mirror_target(installation, server, database, session, copies):
    copies.append(source_server(installation))
    pair = Pair(copies[0], "postgres", server, database)
    with closing(copies[0].connect()) as source:
        ok(source, f"CREATE TABLE t ({DEFINITION}, PRIMARY KEY (id)); {insert('t')}")
        ok(session, f"CREATE TABLE t ({DEFINITION}, PRIMARY KEY (id)) USING heap; {CREATE_INDEX}")
        try:
            pair.create()
            for _ in range(2):
                cover(session)
                assert check(session) == [100]
                write(source)
                pair.wait()
                assert 0 < check(session)[0] < 100
                assert ok(session, fingerprint()) == ok(source, fingerprint())
        finally:
            pair.drop()


# Privileges


@pytest.fixture
def role(server, database, session):
    """The name of a role without privileges."""
    name = f"{database}_user"
    ok(session, f"CREATE ROLE {name}")
    yield name
    ok(session, f"ROLLBACK; RESET ROLE; DROP OWNED BY {name}; DROP ROLE {name}")


@pytest.mark.gate
def test_row_level_security(session, role):
    create_indexed_table(session)
    ok(session, f"""ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT SELECT ON t TO {role}; CREATE POLICY visible ON t USING (n > 6);
        CREATE FUNCTION is_visible(n int) RETURNS bool LANGUAGE plpgsql COST 0.001 AS 'BEGIN ASSERT n > 6; RETURN true; END'""")
    queries = ["SELECT count(*), min(id), max(id) FROM t WHERE {}", "SELECT sum(amount) FROM t WHERE {} AND 100 / (n - 6) > 20"]
    expected = [reference(session, query.format("CASE WHEN n > 6 THEN true END").replace("n - 6", "nullif(n - 6, 0)")) for query in queries]
    ok(session, f"SET ROLE {role}")
    for condition in ("true", "is_visible(n)"):
        assert [ok(session, query.format(condition)) for query in queries] == expected
        assert stripe_shares(session, queries[0].format(condition)) == [100]
    # The policy now needs a column that the index lacks.
    ok(session, f"RESET ROLE; ALTER POLICY visible ON t USING (note LIKE '%7'); SET ROLE {role}")
    assert ok(session, "SELECT count(*) FROM t") == [(str(ROWS // 10),)]
    assert compare(session, fingerprint()) == []


def test_column_privileges(session, role):
    create_indexed_table(session)
    ok(session, f"SET ROLE {role}")
    assert perform(session, "SELECT count(*) FROM t").error[0] == "42501"
    ok(session, f"RESET ROLE; GRANT SELECT (id, n) ON t TO {role}; SET ROLE {role}")
    assert compare(session, fingerprint(columns="id, n")) == [100]
    for query in ("SELECT max(amount) FROM t", "SELECT count(*) FROM t WHERE amount > 1", "EXPLAIN SELECT max(amount) FROM t"):
        assert perform(session, query).error[0] == "42501"


def test_functions_require_ownership(session, role):
    create_indexed_table(session)
    write(session)
    before = coverage(session)
    ok(session, f"GRANT ALL ON t TO {role}; GRANT CREATE ON SCHEMA public TO {role}; SET ROLE {role}")
    calls = [f"SELECT orochi.columnstore_{name}('{relation}')" for name in ("status", "refresh", "check") for relation in ("t", "t_cs")]
    calls += ["SELECT orochi.create_columnstore_index('t')", "CREATE INDEX ON t USING columnstore (id)"]
    for call in calls:
        assert perform(session, call).error[0] == "42501", call
    ok(session, "RESET ROLE")
    assert coverage(session) == before
    ok(session, f"ALTER TABLE t OWNER TO {role}; SET ROLE {role}")
    for call in calls:
        ok(session, call)
    check_writes(session)


def test_vacuum_before_build_runs_as_owner(session, role):
    """The superuser's CREATE INDEX must leave its own role and settings as they were."""
    create_table(session)
    ok(session, f"ALTER TABLE t OWNER TO {role}; SET search_path = public, orochi")
    await_older_snapshots(session)
    ok(session, CREATE_INDEX)
    assert ok(session, "SELECT current_user, current_setting('search_path')") == [("postgres", "public, orochi")]
    assert check(session) == [100]
