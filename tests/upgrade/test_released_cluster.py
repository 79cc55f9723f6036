"""A cluster that a released version wrote works with this library, before and after ALTER EXTENSION UPDATE."""

import hashlib
import tomllib

import pytest

from harness import process, release, settings
from harness.catalog import describe_extension, differences
from harness.cluster import Cluster
from harness.machines import control
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TABLES = ("tombstones", "sharded", "replicated", "cold")
#: SET SCHEMA of 0.3.0 has left their chunks and shards in the schema "old".
MOVED = ("moved_hypertable", "moved_sharded", "moved_sharded_hypertable")
TABLES_OF = {"0.2.0-dev": TABLES, "0.3.0": (*TABLES, "single_shard", "readings", *MOVED)}
TABLES_OF["0.4.0"] = (*TABLES_OF["0.3.0"], "unsharded")
TABLES_OF["0.5.0"] = (*TABLES_OF["0.4.0"], "packed")
TABLES_OF["0.6.0"] = (*TABLES_OF["0.5.0"], "indexed", "tucked")
CLUSTER_VERSION_OF = {"0.2.0-dev": "1", "0.3.0": "1", "0.4.0": "2", "0.5.0": "3", "0.6.0": "4"}
DAILY = "SELECT date_trunc('day', at), count(*), sum(id), max(word) FROM expected GROUP BY 1 ORDER BY 1"
DAILY_BY_ID = "SELECT date_trunc('day', at), id, word FROM expected ORDER BY 1, 2"
AGGREGATES = {"daily": DAILY, "moved_daily": DAILY, "moved_sharded_daily": DAILY_BY_ID}
VERSION = "SELECT extversion FROM pg_extension WHERE extname = 'orochi'"
RELEASED_SQL = {
    "tests/files/orochi--0.1.0.sql": "63d76274097d851a1a2767778457ef3da08119afa8c52ddb0905916e45e7b9e5",
    "tests/files/orochi--0.2.0-dev.sql": "6002f8e093096d51b97f748d841a5abad83f5c0fb3e9d6635617ab06499c4201",
    "tests/files/orochi--0.3.0.sql": "b2bce1334dc8af03f33bbb260ba9cc20268f42b26c8aeb96cc5e44e16415ae55",
    "tests/files/orochi--0.4.0.sql": "089ffbf406f29f433ab4a5eb0b3a94e38d0d38aedfe7e86ccc1f8a845a2ef04b",
    "tests/files/orochi--0.5.0.sql": "e09b52613b7bde42abc492324537ae352d839f208007727b919a8cb9e620df6c",
    "tests/files/orochi--0.6.0.sql": "3e979bab6dbddb2897e2d8e610d8db7dcc150f8ba96e0701633ba9419dea77bf",
    "sql/orochi--0.1.0--0.2.0-dev.sql": "a2d2546341e8239a578dfea763420f1555eb3507f0e3abf2ae06bac61563d8e7",
    "sql/orochi--0.2.0-dev--0.3.0.sql": "3e0b21a9caf2bbbae57c7c564233d28f3e98336b2c920ea38236438ee11c9b1e",
    "sql/orochi--0.3.0--0.4.0.sql": "073970ce795fa96359ebc10055371128515718b9a8272976c70cfe981bf1b136",
    "sql/orochi--0.4.0--0.5.0.sql": "fa3ce2be2cd458e3aee7c14498253feeb6349c55d473f23b0323ce77e171c1ba",
    "sql/orochi--0.5.0--0.6.0.sql": "62f65f4a26963b9764bb32b90353f6f9992ff221cf7b19c3b5c7458d04fc7e0d",
}


@pytest.mark.parametrize("path", RELEASED_SQL)
def test_released_sql_is_frozen(path):
    """New SQL belongs in the upgrade script of the next version."""
    assert hashlib.sha256((release.FILES.parents[1] / path).read_bytes()).hexdigest() == RELEASED_SQL[path]


def test_all_released_sql_has_a_checksum():
    root = release.FILES.parents[1]
    current = tomllib.loads((root / "Cargo.toml").read_text())["package"]["version"]
    scripts = [*release.FILES.glob("orochi--*.sql"), *root.glob("sql/orochi--*.sql")]
    assert {str(path.relative_to(root)) for path in scripts if not path.name.endswith(f"--{current}.sql")} <= RELEASED_SQL.keys()


@pytest.fixture
def postgres_15(installation):
    if installation.major != 15:
        pytest.skip("the data directories are PostgreSQL 15's")
    return installation


def use_stored_data(session, turn, tables):
    """Reads and changes data of every stored format."""
    for table in ("expected", *tables):
        ok(session, f"""UPDATE {table} SET word = word || '+' WHERE id % 50 = {turn}; DELETE FROM {table} WHERE id % 70 = {turn};
            INSERT INTO {table} VALUES (-{turn}, '202{turn}-01-01', 'new')""")
        assert ok(session, f"TABLE {table} ORDER BY id") == ok(session, "TABLE expected ORDER BY id"), table
    ok(session, f"INSERT INTO embeddings VALUES (-{turn}, '[-{turn},0,0]', '[-{turn},0,0]'); SET enable_seqscan = off")
    for column in ("graph", "lists"):
        for point, nearest in (("[100,2,1]", "100"), (f"[-{turn},0,0]", f"-{turn}")):
            query = f"SELECT id FROM embeddings ORDER BY {column} <-> '{point}' LIMIT 1"
            assert f"by_{column}" in str(ok(session, f"EXPLAIN {query}")) and ok(session, query) == [(nearest,)]
    ok(session, "RESET enable_seqscan")
    assert ok(session, "SELECT orochi.distinct_count(words), orochi.approx_percentile(0.9, ids) FROM sketches") == ok(session, "TABLE estimates")
    process.wait_until(lambda: ok(session, f"SELECT FROM ingested WHERE id = {turn}"), 60, "the pipeline continues", 0.1)
    assert ok(session, "SELECT count(*) FROM ingested") == [(str(turn),)]
    # A new shard count needs a Raft commit.
    ok(session, f"CREATE TABLE new_{turn} AS TABLE expected; SELECT orochi.create_distributed_table('new_{turn}', 'id', {turn})")
    assert ok(session, f"TABLE new_{turn} ORDER BY id") == ok(session, "TABLE expected ORDER BY id")
    for tier in ("warm", "cold"):
        ok(session, f"SELECT orochi.move_chunk_to_tier(chunk, '{tier}') FROM orochi.show_chunks('cold') chunk")


def compare_aggregates(session):
    for aggregate, query in AGGREGATES.items():
        assert ok(session, f"TABLE {aggregate} ORDER BY 1, 2") == ok(session, query), aggregate


def use_data_since_0_3(session, turn):
    compare_aggregates(session)
    for aggregate in AGGREGATES:
        ok(session, f"CALL orochi.refresh_continuous_aggregate('{aggregate}', NULL, NULL)")
    compare_aggregates(session)
    ok(session, f"INSERT INTO quantized SELECT -{turn}, v, v, v, binary_quantize(v) FROM embed(-{turn}) v; SET enable_seqscan = off")
    for column, distance in ("graph", "<-> {}"), ("lists", "<-> {}::halfvec"), ("sparse", "<-> {}::sparsevec"), ("bits", "<~> binary_quantize({})"):
        for key in (100, -turn):
            query = f"SELECT id FROM quantized WHERE id <> 7 ORDER BY {column} {distance.format(f'embed({key})')} LIMIT 1"
            assert f"quantized_{column}" in str(ok(session, f"EXPLAIN {query}")) and ok(session, query) == [(str(key),)]
    ok(session, "RESET enable_seqscan")
    # Adding the same values again changes a HyperLogLog sketch only if their hashes have changed.
    merged = "SELECT orochi.distinct_count(orochi.rollup(numbers)) FROM (TABLE stored_sketches UNION ALL TABLE new_sketches) s"
    assert ok(session, f"SELECT ({merged}), orochi.approx_percentile(0.5, repeated) FROM stored_sketches") == ok(session, "TABLE stored_estimates")
    assert ok(session, "TABLE audited") and not ok(session, "TABLE audited EXCEPT SELECT event_id, action, object, result FROM orochi.audit_log")


def use_data_since_0_4(session, turn):
    assert ok(session, "INSERT INTO tickets DEFAULT VALUES RETURNING id") == [(str(turn),)]
    assert ok(session, "REFRESH MATERIALIZED VIEW ticket_count; TABLE ticket_count") == [(str(turn),)]
    assert ok(session, "SELECT DISTINCT reloptions FROM orochi.show_chunks('readings') chunk JOIN pg_class ON oid = chunk") == [("{fillfactor=70}",)]
    summaries = "SELECT orochi.average(weight), orochi.delta(counter), orochi.stddev(stats) FROM {}_summaries"
    assert ok(session, summaries.format("stored")) == ok(session, summaries.format("new"))
    assert ok(session, "SELECT encode(lo_get(77), 'escape')") == [("large object",)]


def use_data_since_0_5(session):
    assert perform(session, "INSERT INTO packed_keys VALUES (1500)").error[0] == "23505"
    assert ok(session, "SELECT sum((doc ->> 'n')::int), count(DISTINCT doc ->> 'kind') FROM packed_keys") == [("4501500", "3")]
    assert ok(session, "SELECT problem FROM orochi.columnar_check('packed_keys')") == []
    ok(session, "VACUUM packed_keys")


def use_data_since_0_6(session, is_untouched):
    status = "SELECT covered_blocks = blocks FROM orochi.columnstore_status('indexed_codes')"
    assert not is_untouched or ok(session, status) == [("t",)]
    for step in ("SELECT", "UPDATE indexed_codes SET code = code WHERE id < 200", "VACUUM indexed_codes", "SELECT orochi.columnstore_refresh('indexed_codes')"):
        ok(session, step)
        assert not ok(session, "SELECT problem FROM unnest('{indexed,indexed_codes}'::regclass[]) name, orochi.columnstore_check(name)"), step
        for query in ("TABLE {} ORDER BY id", "SELECT count(*), max(code), sum(amount) FROM {} WHERE code LIKE '%a%'"):
            rows = ok(session, query.format("new_codes"))
            assert ok(session, query.format("indexed_codes")) == ok(session, query.format("stored_codes")) == rows, step
    assert "seekable-fsst" in str(ok(session, "SELECT encodings FROM orochi.columnar_stats('stored_codes')"))
    schemas = "SELECT DISTINCT relnamespace::regnamespace FROM orochi.show_chunks('tucked') chunk JOIN pg_class ON oid = chunk"
    assert ok(session, schemas) == [("parts",)]


def use_mirror(target, source, turn):
    """The mirror continues from its saved position, without copying a row again."""
    untouched = "SELECT xmin, ctid FROM mirrored WHERE id = 1"
    before = target.query(untouched)
    source.psql(f"UPDATE mirrored SET word = word || '+' WHERE id % {turn} = 0; ALTER TABLE mirrored ADD added_{turn} int", release.MIRROR_SOURCE)
    source.psql(f"INSERT INTO mirrored VALUES (-{turn})", release.MIRROR_SOURCE)
    release.await_mirror(target)
    assert target.query("TABLE mirrored ORDER BY id") == source.query("TABLE mirrored ORDER BY id", database=release.MIRROR_SOURCE)
    target.query("CALL orochi.verify_mirror('m')")
    assert target.query(untouched) == before
    assert target.query("SELECT status, rows_copied FROM orochi.mirror_tables") == [("ready", "100")]


def use_statement_with_parts(server):
    """Its parts share a snapshot. It has to work with and without commit timestamps, which start at cluster version 3."""
    update = "UPDATE {0} SET word = word WHERE id NOT IN (SELECT id + 1 FROM {0}) RETURNING id"
    assert sorted(server.query(update.format("sharded"))) == sorted(server.query(update.format("expected")))


def finalize(session):
    process.wait_until(lambda: not perform(session, "SELECT orochi.finalize_upgrade()").error, 60, "the upgrade is finalized", 0.2)


def use_replicas(cluster):
    """The saved standby takes over, and the saved primary follows it."""
    primary, second, standby, witness = cluster.servers
    witness.query("ALTER EXTENSION orochi UPDATE")
    rows = primary.query("TABLE expected ORDER BY id")
    release.await_standby(primary)
    second.query("SELECT orochi.switchover(1)")
    assert second.query("TABLE sharded ORDER BY id") == standby.query("TABLE cold ORDER BY id") == rows
    process.wait_until(lambda: not primary.running(), 60, "the old primary shuts down", 0.1)
    control(primary, "prestart")
    release.await_standby(primary.start())


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("released", TABLES_OF)
def test_upgrade_in_place(postgres_15, copies, released):
    fresh = Cluster(postgres_15, size=2)
    copies.extend(fresh.servers)
    fresh.start().servers[0].create_database("single")
    with release.restored(postgres_15, released) as (cluster, store):
        login = "SELECT result[1] FROM orochi.run_on_nodes('SELECT usename FROM pg_stat_activity WHERE pid = pg_backend_pid()')"
        process.wait_until(lambda: cluster.scalar(login) == "orochi_node", 60, "sessions log in as the cluster role", 0.1)
        sessions = [cluster.servers[0].connect(database) for database in release.DATABASES]
        for turn, version in ((2, released), (3, fresh.scalar(VERSION))):
            store.put(f"in/{turn}.json", f'{{"id": {turn}}}\n')
            assert cluster.scalar(VERSION, node=2) == version
            use_statement_with_parts(cluster.servers[0])
            if released >= "0.4.0":
                use_mirror(*cluster.servers[:2], turn)
            if version == released and CLUSTER_VERSION_OF[released] in ("2", "3", "4"):
                assert perform(sessions[0], "SELECT orochi.finalize_upgrade()").error[0] == "55000"
            for session in sessions:
                assert ok(session, VERSION) == [(version,)]
                use_stored_data(session, turn, TABLES_OF[released])
                if released != "0.2.0-dev":
                    use_data_since_0_3(session, turn)
                if released >= "0.4.0":
                    use_data_since_0_4(session, turn)
                if released >= "0.5.0":
                    use_data_since_0_5(session)
                if released >= "0.6.0":
                    use_data_since_0_6(session, is_untouched=version == released)
                ok(session, "ALTER EXTENSION orochi UPDATE")
            cluster.query("ALTER EXTENSION orochi UPDATE", node=2)
            assert cluster.query("TABLE sharded ORDER BY id", node=2) == cluster.query("TABLE expected ORDER BY id")
        for node, database in ((0, "postgres"), (1, "postgres"), (0, "single")):
            assert not differences(*(describe_extension(each.servers[node].connect(database)) for each in (cluster, fresh)))
        if released != "0.2.0-dev":
            use_replicas(cluster)
        assert cluster.scalar("SELECT orochi.cluster_version()", node=2) == CLUSTER_VERSION_OF[released]
        finalize(cluster.connect(2))
        assert cluster.scalar("SELECT orochi.cluster_version()", node=2) == fresh.scalar("SELECT orochi.cluster_version()") == "5"
        use_statement_with_parts(cluster.servers[0 if released == "0.2.0-dev" else 2])


@pytest.mark.slow
def test_hnsw_format_changes_with_the_cluster_version(postgres_15):
    """Until then, a standby may still run the previous library."""
    with release.restored(postgres_15, "0.3.0") as (cluster, _):
        first = cluster.connect(1)

        def rebuilt_version():
            ok(first, "REINDEX INDEX quantized_graph; CHECKPOINT; SET enable_seqscan = off")
            assert ok(first, "SELECT id FROM quantized ORDER BY graph <-> embed(100) LIMIT 1") == [("100",)]
            return ok(first, "SELECT get_byte(pg_read_binary_file(pg_relation_filepath('quantized_graph')), 28)")

        for session in (first, cluster.connect(2), cluster.servers[0].connect("single")):
            ok(session, "ALTER EXTENSION orochi UPDATE")
        cluster.servers[3].query("ALTER EXTENSION orochi UPDATE")
        assert rebuilt_version() == [("2",)]
        finalize(first)
        assert rebuilt_version() == [("3",)]


@pytest.mark.slow
def test_json_subcolumns_wait_for_finalization(postgres_15):
    with release.restored(postgres_15, "0.3.0") as (cluster, _):
        first = cluster.connect(1)

        def is_shredded(table):
            ok(first, f"CREATE TABLE {table} USING columnar AS SELECT jsonb_build_object('n', i) FROM generate_series(1, 2000) i")
            ok(first, f"CALL orochi.columnar_compact('{table}')")
            return "subcolumns" in ok(first, f"SELECT encodings FROM orochi.columnar_stats('{table}')")[0][0]

        for session in (first, cluster.connect(2), cluster.servers[0].connect("single")):
            ok(session, "ALTER EXTENSION orochi UPDATE")
        cluster.servers[3].query("ALTER EXTENSION orochi UPDATE")
        assert not is_shredded("early_documents")
        finalize(first)
        assert is_shredded("late_documents")


@pytest.mark.slow
def test_seekable_encodings_wait_for_finalization(postgres_15):
    with release.restored(postgres_15, "0.5.0") as (cluster, _):
        first = cluster.connect(1)

        def string_encodings(table):
            ok(first, f"""SET orochi.compression = none;
                CREATE TABLE {table} USING columnar AS SELECT 'code ' || md5(i::text) AS code FROM generate_series(1, 4000) i""")
            assert ok(first, f"SELECT count(*) FROM {table} WHERE code = 'code ' || md5('3000')") == [("1",)]
            return str(ok(first, f"SELECT encodings FROM orochi.columnar_stats('{table}')"))

        for session in (first, cluster.connect(2), cluster.servers[0].connect("single")):
            ok(session, "ALTER EXTENSION orochi UPDATE")
        cluster.servers[3].query("ALTER EXTENSION orochi UPDATE")
        early = string_encodings("early_codes")
        assert "fsst" in early and "seekable" not in early
        finalize(first)
        assert "seekable-fsst" in string_encodings("late_codes")


@pytest.mark.slow
def test_update_moves_parts_that_set_schema_left_behind(postgres_15):
    with release.restored(postgres_15, "0.3.0") as (cluster, _):
        first, second, single = cluster.connect(1), cluster.connect(2), cluster.servers[0].connect("single")
        for session in (first, second, single):
            assert ok(session, "SELECT FROM pg_class WHERE relnamespace = 'old'::regnamespace")
        for session in (first, second, single):
            ok(session, "ALTER EXTENSION orochi UPDATE")
        rows = ok(first, "TABLE expected ORDER BY id")
        for session in (first, single):
            ok(session, "DROP SCHEMA old")
            for table in MOVED:
                assert ok(session, f"TABLE {table} ORDER BY id") == rows, table
            compare_aggregates(session)
        assert ok(second, "SELECT to_regnamespace('old')") == [(None,)]
        for table in ("moved_sharded", "moved_sharded_hypertable"):
            assert ok(second, f"TABLE {table} ORDER BY id") == rows, table


@pytest.mark.slow
def test_single_shard_table_becomes_ordinary(postgres_15):
    with release.restored(postgres_15, "0.3.0") as (cluster, _):
        first, second, single = cluster.connect(1), cluster.connect(2), cluster.servers[0].connect("single")
        for session in (first, second, single):
            ok(session, "ALTER EXTENSION orochi UPDATE")
        cluster.servers[3].query("ALTER EXTENSION orochi UPDATE")
        upgrade = "SELECT orochi.upgrade_single_shard_table('single_shard')"
        assert perform(first, upgrade).error[0] == "0A000"
        finalize(first)
        rows = ok(first, "TABLE expected ORDER BY id")
        for session in (first, single):
            ok(session, "CREATE VIEW above AS TABLE single_shard")
            assert ok(session, upgrade) + ok(session, upgrade) == [("t",), ("f",)]
        for session in (first, second, single):
            assert ok(session, "SELECT relkind FROM pg_class WHERE starts_with(relname, 'single_shard') AND reltype <> 0") == [("r",)]
            assert ok(session, "TABLE above ORDER BY id") == rows
            assert perform(session, "INSERT INTO single_shard TABLE above").error[0] == "23505"
