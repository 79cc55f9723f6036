"""DDL on columnstore indexes and their tables."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.columnstore_tables import (
    DEFINITION,
    INDEXED,
    NO_MAINTENANCE,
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
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

CREATE_INDEX = f"CREATE INDEX t_cs ON t USING columnstore ({INDEXED})"
CREATE_CONCURRENTLY = f"CREATE INDEX CONCURRENTLY t_cs ON t USING columnstore ({INDEXED})"
NOT_COVERED = 'NOTICE:  columnstore index will not cover the changed blocks of table "t" yet'


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


def index_file(session):
    return ok(session, "SELECT pg_relation_filepath('t_cs')")[0][0]


def check_frozen_load(session, first):
    ok(session, "TRUNCATE t")
    ok(session, f"COPY t (id) FROM PROGRAM 'seq {first} {first + ROWS}' (FREEZE)")
    ok(session, "SELECT orochi.columnstore_refresh('t')")
    assert check(session) == [100]


# Creation


@pytest.mark.gate
@pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY], ids=["blocking", "concurrent"])
def test_create_index_vacuums_first(session, statement):
    create_table(session)
    ok(session, "DELETE FROM t WHERE id % 100 = 0")
    await_older_snapshots(session)
    assert notices(session, statement) == []
    assert check(session) == [100]
    check_writes(session)


def test_create_index_in_transaction_block(session):
    create_table(session)
    ok(session, "ANALYZE t")
    ok(session, "BEGIN")
    assert notices(session, CREATE_INDEX) == [NOT_COVERED]
    write(session)
    assert check(session) == [0]
    ok(session, "COMMIT")
    assert ok(session, "SELECT reltuples FROM pg_class WHERE oid = 't'::regclass") == [(str(ROWS),)]
    check_writes(session)


def test_vacuumed_table_needs_no_notice(session):
    create_table(session)
    ok(session, "VACUUM t")
    ok(session, "BEGIN")
    assert notices(session, CREATE_INDEX) == []
    assert check(session) == [100]
    ok(session, "ROLLBACK")
    assert compare(session, fingerprint()) == []


@pytest.mark.parametrize("statement", [
    f"DELETE FROM t WHERE id = 1; {CREATE_INDEX}",
    f"SELECT 1; {CREATE_INDEX}; DELETE FROM t WHERE id = 1",
    f"DO $$ BEGIN {CREATE_INDEX}; DELETE FROM t WHERE id = 1; END $$",
    f"DO $$ BEGIN DELETE FROM t WHERE id = 1; COMMIT; {CREATE_INDEX}; END $$",
    f"DO $$ BEGIN BEGIN {CREATE_INDEX}; RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN {CREATE_INDEX}; END; END $$",
], ids=["after_write", "before_write", "function", "after_commit", "subtransaction"])
def test_create_index_among_other_statements(session, statement):
    create_table(session)
    ok(session, statement)
    check(session)
    check_writes(session)


@pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY, "REINDEX TABLE t", "REINDEX TABLE CONCURRENTLY t"],
                         ids=["create", "create_concurrently", "reindex", "reindex_concurrently"])
def test_build_keeps_reltuples(session, statement):
    create_table(session)
    if statement.startswith("REINDEX"):
        ok(session, CREATE_INDEX)
    ok(session, "UPDATE t SET n = 0 WHERE id < 1000")
    ok(session, "ANALYZE t")
    ok(session, statement)
    assert ok(session, "SELECT reltuples FROM pg_class WHERE oid = 't'::regclass") == [(str(ROWS),)]
    assert check(session) > [0]


def test_bulk_loaded_table_needs_no_more_vacuum(session):
    """From PostgreSQL 16 on, COPY leaves uninitialized blocks, which no VACUUM makes all-visible."""
    ok(session, f"CREATE TABLE t ({DEFINITION}) WITH (vacuum_truncate = off)")
    ok(session, f"COPY t (id) FROM PROGRAM 'seq {ROWS}'")
    await_older_snapshots(session)
    ok(session, CREATE_INDEX)
    assert check(session) == [100]
    assert ok(session, "SELECT unvacuumed_blocks FROM orochi.columnstore_status('t')") == [("0",)]


def test_index_on_empty_table(session):
    ok(session, f"CREATE TABLE t ({DEFINITION})")
    assert notices(session, CREATE_INDEX) == []
    check(session)
    # The planner treats a table that was never vacuumed as if it had ten blocks.
    assert ok(session, "SELECT reltuples FROM pg_class WHERE oid = 't'::regclass") == [("-1",)]
    ok(session, insert("t"))
    check_writes(session)


def test_warning_about_hot_updates(session, installation):
    create_table(session)
    warning = "WARNING:  updates of the indexed columns cannot be HOT updates on PostgreSQL 15"
    assert perform(session, CREATE_INDEX).notices == ([warning] if installation.major == 15 else [])
    assert check(session) == [100]


def test_if_not_exists_only_skips(session):
    create_indexed_table(session)
    write(session)
    ok(session, "BEGIN")
    outcome = perform(session, CREATE_INDEX.replace("INDEX", "INDEX IF NOT EXISTS"))
    ok(session, "COMMIT")
    assert outcome.notices == ['NOTICE:  relation "t_cs" already exists, skipping']
    check_writes(session)


def create_three_segments(session):
    ok(session, f"CREATE TABLE t ({DEFINITION}) WITH (fillfactor = 10, parallel_workers = 2); {insert('t', 1, 28000)}")
    assert int(ok(session, "SELECT pg_relation_size('t') / 8192")[0][0]) > 2048
    await_older_snapshots(session)


@pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY], ids=["blocking", "concurrent"])
def test_parallel_build(session, statement):
    create_three_segments(session)
    ok(session, "SET max_parallel_maintenance_workers = 2; SET client_min_messages = debug1")
    assert [message for message in notices(session, statement) if 'building index "t_cs" with 2 parallel workers' in message]
    ok(session, "RESET client_min_messages")
    assert check(session) == [100]
    check_writes(session)


@pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY], ids=["blocking", "concurrent"])
def test_build_progress(server, database, session, statement):
    create_three_segments(session)
    ok(session, "SET max_parallel_maintenance_workers = 0; SET orochi_test.pause = on")
    progress = "SELECT phase, blocks_done, blocks_total = pg_relation_size(relid) / 8192 FROM pg_stat_progress_create_index WHERE relid = 't'::regclass"
    with ThreadPoolExecutor(1) as pool, closing(server.connect(database)) as holder:
        def await_pause(point):
            waiting = f"SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = {point} AND NOT granted"
            process.wait_until(lambda: build.done() or ok(holder, waiting), 60, "the build pauses")

        # The points are before a segment is published, and before the next one is copied.
        ok(holder, "SELECT pg_advisory_lock(7000000, 3)")
        build = pool.submit(ok, session, statement)
        await_pause(3)
        if build.done():
            build.result()
            pytest.skip("release builds have no pause points")
        ok(holder, "SELECT pg_advisory_lock(7000000, 2), pg_advisory_unlock(7000000, 3)")
        await_pause(2)
        reported = ok(holder, progress)
    build.result()
    phase = "building index: copying blocks" if statement == CREATE_INDEX else "index validation: scanning index"
    assert reported == [(phase, "1024", "t")]
    assert check(session) == [100]


def test_invalid_index_is_ignored_until_reindex(server, database, session):
    create_table(session)
    with closing(server.connect(database)) as reader:
        ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        with ThreadPoolExecutor(1) as pool:
            build = pool.submit(perform, session, CREATE_CONCURRENTLY)
            cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index WHERE phase = 'waiting for old snapshots'"
            process.wait_until(lambda: server.query(cancel, database=database), 60, "the build waits")
        assert build.result().error[0] == "57014"
    write(session)
    assert check(session) == []
    ok(session, "REINDEX INDEX CONCURRENTLY t_cs")
    check_writes(session)


def test_refusals(session):
    create_table(session)
    ok(session, f"CREATE TABLE p ({DEFINITION}) PARTITION BY RANGE (id)")
    refusals = {
        "INDEX ON {} USING columnstore ((id + 1))": ("0A000", "do not support expressions"),
        "INDEX CONCURRENTLY ON {} USING columnstore (id, lower(label))": ("0A000", "do not support expressions"),
        "INDEX ON {} USING columnstore (id) WHERE n > 0": ("0A000", "do not support WHERE clauses"),
        "UNIQUE INDEX ON {} USING columnstore (id)": ("0A000", "does not support unique indexes"),
        "INDEX ON {} USING columnstore (id) INCLUDE (n)": ("0A000", "does not support included columns"),
        "INDEX ON {} USING columnstore (id DESC)": ("0A000", "does not support ASC/DESC options"),
        "INDEX ON {} USING columnstore (id) WITH (fillfactor = 50)": ("22023", 'unrecognized parameter "fillfactor"'),
        "INDEX ON {} USING columnstore (ctid)": ("0A000", "system columns"),
        f"INDEX ON {{}} USING columnstore ({', '.join(['id'] * 33)})": ("54011", "more than 32 columns"),
    }
    for table in ("t", "p"):
        for statement, (sqlstate, message) in refusals.items():
            outcome = perform(session, "CREATE " + statement.format(table))
            assert outcome.error and outcome.error[0] == sqlstate and message in outcome.error[2], f"{statement}: {outcome}"
    assert ok(session, "SELECT FROM pg_index WHERE indrelid IN ('t'::regclass, 'p'::regclass)") == []
    ok(session, CREATE_INDEX)
    for statement in ("CLUSTER t USING t_cs", "ALTER INDEX t_cs SET (fillfactor = 50)", "ALTER TABLE t ADD EXCLUDE USING columnstore (id WITH =)",
                      "ALTER TABLE t REPLICA IDENTITY USING INDEX t_cs"):
        assert perform(session, statement).error[0] in ("0A000", "22023", "42809"), statement
    assert check(session) == [100]


def test_generated_columns(session, installation):
    create_table(session)
    ok(session, "ALTER TABLE t ADD stored int GENERATED ALWAYS AS (n * 2) STORED")
    columns = f"{INDEXED}, stored"
    if installation.major >= 18:
        ok(session, "ALTER TABLE t ADD computed int GENERATED ALWAYS AS (n + id) VIRTUAL")
        assert perform(session, "CREATE INDEX ON t USING columnstore (id, computed)").error[0] == "0A000"
        columns += ", computed"
    ok(session, f"CREATE INDEX ON t USING columnstore ({INDEXED}, stored)")
    check_writes(session, columns=columns)


@pytest.mark.parametrize("columns", ['label COLLATE "C", n, id, amount, n', '(id), n, amount, (label COLLATE "C")'], ids=["repeated", "parenthesized"])
def test_column_lists(session, columns):
    create_table(session)
    ok(session, f"CREATE INDEX ON t USING columnstore ({columns})")
    check_writes(session)


TYPES = {
    "bool": "i % 3 = 0", "int2": "i", "int8": "i * 3000000000", "float4": "i / 7.0", "oid": "i", "money": "i / 4.0", '"char"': "chr(65 + i % 26)",
    "float8": "CASE i % 50 WHEN 0 THEN 'NaN' WHEN 1 THEN '-0' WHEN 2 THEN 'Infinity' ELSE i / 7.0::float8 END",
    "numeric": "CASE i % 50 WHEN 0 THEN 'NaN' WHEN 1 THEN 1e40 ELSE round(i / 7.0, i % 5) END", "numeric(38,10)": "i * 1e20 + 0.5",
    "text": "repeat('ü', i % 200)", "char(5)": "i % 100", "name": "'name' || i", "bytea": "int4send(i)", "date": "date '2000-01-01' + i",
    "time": "time '00:00' + i * interval '1 s'", "timetz": "timetz '00:00+02' + i * interval '1 s'", "timestamp": "date '2000-01-01' + i",
    "timestamptz": "to_timestamp(i)", "interval": "make_interval(0, i % 5, 0, i)", "uuid": "md5(i::text)", "inet": "inet '10.0.0.0' + i",
    "macaddr": "left(md5(i::text), 12)", "json": "json_build_object('a', i)", "jsonb": "jsonb_build_object('a', i, 'b', ARRAY[i])",
    "int[]": "ARRAY[i, NULL]", "text[]": "ARRAY[[i::text], ['x']]", "point": "point(i, 1)", "box": "box(point(i, 1), point(0, 0))",
    "int4range": "int4range(0, i)", "int4multirange": "int4multirange(int4range(0, i))", "tsvector": "'word' || i", "bit(12)": "i",
    "varbit": "i::bit(20)", "tid": "format('(%s,1)', i)", "pg_lsn": "pg_lsn '0/0' + i", "xid": "i::text", "regtype": "23 + i % 3",
    "mood": "(ARRAY['low', 'high'])[1 + i % 2]", "pair": "ROW(i, 'x')", "positive": "i", "vector(3)": "ARRAY[i, 1, 2]",
}


@pytest.mark.parametrize("half", [0, 1])
def test_column_types(session, half):
    ok(session, "CREATE TYPE mood AS ENUM ('low', 'high'); CREATE TYPE pair AS (a int, b text); CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    types = list(TYPES)[half::2]
    names = [f"c{number}" for number in range(len(types))]
    values = [f"CASE WHEN i % 11 <> {number % 11} THEN ({TYPES[name]})::{name} END AS c{number}" for number, name in enumerate(types)]
    ok(session, f"CREATE TABLE t AS SELECT i AS id, {', '.join(values)} FROM generate_series(1, 1500) i")
    columns = ", ".join(["id", *names])
    ok(session, f"CREATE INDEX ON t USING columnstore ({columns})")
    cover(session)
    assert check(session, columns=columns) == [100]
    ok(session, "UPDATE t SET id = -id WHERE id < 100")
    assert 0 < check(session, columns=columns)[0] < 100
    assert compare(session, f"SELECT {columns} FROM t ORDER BY id") > [0]
    for name in names:
        assert compare(session, f"SELECT count({name}), count(*) FILTER (WHERE {name} IS NULL) FROM t") > [0]


def test_32_columns_of_a_wider_table(session):
    ok(session, f"CREATE TABLE t AS SELECT {', '.join(f'i + {n} AS c{n}' for n in range(100))} FROM generate_series(1, 1000) i")
    columns = ", ".join(f"c{n}" for n in range(99, 3, -3))
    ok(session, f"CREATE INDEX ON t USING columnstore ({columns})")
    cover(session)
    assert check(session, columns=columns) == [100]


# REINDEX, DROP INDEX and TRUNCATE


@pytest.mark.parametrize("statement", ["REINDEX INDEX t_cs", "REINDEX INDEX CONCURRENTLY t_cs", "REINDEX TABLE CONCURRENTLY t", "REINDEX SCHEMA public"])
def test_reindex(session, statement):
    create_indexed_table(session)
    ok(session, f"PREPARE q AS {fingerprint()}; EXECUTE q")
    write(session)
    await_older_snapshots(session)
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    assert coverage(session) < 1
    ok(session, statement)
    assert ok(session, "EXECUTE q") == reference(session, fingerprint())
    assert stripe_shares(session, "EXECUTE q") == [100]
    check_writes(session)


def test_reindex_rolled_back(session):
    create_indexed_table(session)
    ok(session, "BEGIN; REINDEX INDEX t_cs")
    write(session)
    check(session)
    ok(session, "ROLLBACK")
    check(session)
    check_writes(session)


@pytest.mark.gate
@pytest.mark.slow(unless="CONCURRENTLY")
@pytest.mark.parametrize("statement", ["DROP INDEX t_cs", "DROP INDEX CONCURRENTLY t_cs"])
def test_drop_index_with_cached_plan(server, database, session, statement):
    create_indexed_table(session)
    ok(session, f"PREPARE q AS {fingerprint()}")
    assert stripe_shares(session, "EXECUTE q") == [100]
    server.query(statement, database=database)
    write(session)
    await_older_snapshots(session)
    ok(session, "VACUUM t")
    assert ok(session, "EXECUTE q") == reference(session, fingerprint())
    assert stripe_shares(session, "EXECUTE q") == []
    server.query(CREATE_CONCURRENTLY, database=database)
    assert stripe_shares(session, "EXECUTE q") == [100]


@pytest.mark.gate
def test_truncate(session):
    create_indexed_table(session)
    before = ok(session, fingerprint())
    ok(session, f"BEGIN; TRUNCATE t; {insert('t', 5001, 8000)}")
    assert check(session) == [0]
    ok(session, "ROLLBACK")
    assert ok(session, fingerprint()) == before
    assert check(session) == [100]
    ok(session, f"TRUNCATE t; {insert('t', 2, ROWS + 1)}")
    check_writes(session)


@pytest.mark.gate
def test_truncate_in_creating_transaction(session):
    """TRUNCATE reuses the files, and COPY FREEZE makes blocks all-visible whose rows are not committed."""
    ok(session, f"BEGIN; CREATE TABLE t ({DEFINITION}); {CREATE_INDEX}")
    for first in (1, 2):
        check_frozen_load(session, first)
    ok(session, "COMMIT")
    check_writes(session)


# ALTER TABLE


@pytest.mark.gate
def test_alter_type_without_rewrite(session):
    create_indexed_table(session)
    file = index_file(session)
    assert check(session) == [100]
    for change in ("amount TYPE numeric(30,2)", "amount TYPE numeric", "label TYPE varchar(40)", "label TYPE text"):
        ok(session, f"ALTER TABLE t ALTER {change}")
        if change == "label TYPE text":
            assert coverage(session) == 0
            ok(session, "SELECT orochi.columnstore_refresh('t')")
        assert check(session) == [100]
        assert compare(session, "SELECT label, sum(amount), max(amount * 2) FROM t WHERE amount > 10.255 GROUP BY 1 ORDER BY 1") == [100]
        assert index_file(session) == file or change == "label TYPE text"
    ok(session, "UPDATE t SET amount = 1e30 + 0.12345, label = repeat('x', 50) WHERE id = 7")
    assert 0 < compare(session, "SELECT sum(amount), max(label) FROM t WHERE amount > 10.255")[0] < 100
    check_writes(session)


@pytest.mark.parametrize(("old", "new", "value", "condition"), [
    ("int", "oid", "id - 1500", "c > 2000"),
    ("timestamp", "timestamptz", "date '2000-01-01' + id", "c > '2004-01-01'"),
    ("timestamp(0)", "timestamp(6)", "date '2000-01-01' + id", "c > '2004-01-01'"),
    ("cidr", "inet", "inet '10.0.0.0' + id", "c > '10.0.4.0'"),
    ("text", "varchar", "id", "c > '5'"),
    ("text", "bpchar", "id || ' '", "c = '999'"),
    ('text COLLATE "C"', 'text COLLATE "POSIX"', "id", "c > '5'"),
    ("int", "plain_int", "id", "c > 2000"),
])
def test_binary_coercible_type(session, old, new, value, condition):
    """The heap keeps its file, but the values may compare differently."""
    create_table(session)
    ok(session, f"CREATE DOMAIN plain_int AS int; ALTER TABLE t ADD c {old}; UPDATE t SET c = {value}")
    ok(session, f"CREATE INDEX ON t USING columnstore ({INDEXED}, c)")
    cover(session)
    assert check(session, columns="id, c") == [100]
    ok(session, f"ALTER TABLE t ALTER c TYPE {new}")
    ok(session, "SELECT orochi.columnstore_refresh('t')")
    assert compare(session, f"SELECT count(*), min(c), max(c) FROM t WHERE {condition}") == [100]
    check_writes(session, columns="id, c")


@pytest.mark.gate
@pytest.mark.slow(unless="bigint")
@pytest.mark.parametrize("statement", [
    "ALTER TABLE t ALTER n TYPE bigint USING n * 2",
    "ALTER TABLE t ALTER amount TYPE numeric(12,4)",
    "ALTER TABLE t ALTER note TYPE varchar(12)",
    "ALTER TABLE t ADD noise float8 DEFAULT random()",
    "VACUUM FULL t",
    "CLUSTER t USING t_n",
    "ALTER TABLE t SET UNLOGGED",
    "ALTER TABLE t SET UNLOGGED; ALTER TABLE t SET LOGGED",
])
def test_rewrite(session, statement):
    create_indexed_table(session)
    ok(session, "CREATE INDEX t_n ON t (n)")
    write(session)
    check(session)
    file = index_file(session)
    ok(session, statement)
    assert index_file(session) != file
    check(session)
    check_writes(session)


def test_alter_type_rolled_back(session):
    create_indexed_table(session)
    for change in ("amount TYPE numeric", "amount TYPE float8", "label TYPE text"):
        ok(session, f"BEGIN; ALTER TABLE t ALTER {change}")
        check(session)
        ok(session, "ROLLBACK")
        assert check(session) == [100]


@pytest.mark.gate
def test_add_column_with_default(session):
    """Old rows lack the new columns, whose values come from the catalog."""
    create_table(session)
    ok(session, "ALTER TABLE t ADD early text DEFAULT 'old', ADD price numeric(6,2) DEFAULT 1.5, ADD unset int")
    ok(session, f"ALTER TABLE t ALTER early SET DEFAULT 'new'; {insert('t', ROWS + 1, ROWS + 200)}")
    columns = f"{INDEXED}, early, price, unset"
    ok(session, f"CREATE INDEX t_cs ON t USING columnstore ({columns})")
    cover(session)
    assert check(session, columns=columns) == [100]
    ok(session, "ALTER TABLE t ADD late int DEFAULT 42")
    assert check(session, columns=columns) == [100]
    assert compare(session, "SELECT early, sum(late), sum(price) FROM t GROUP BY 1 ORDER BY 1") == []
    ok(session, "CREATE INDEX ON t USING columnstore (early, late, price)")
    assert compare(session, "SELECT early, sum(late), sum(price) FROM t GROUP BY 1 ORDER BY 1") == [100]
    check_writes(session, columns=columns)


def test_drop_column(session):
    ok(session, f"CREATE TABLE t (first text DEFAULT 'x', {DEFINITION}); {insert('t')}; {CREATE_INDEX}")
    cover(session)
    assert check(session) == [100]
    assert notices(session, "ALTER TABLE t DROP first") == []
    check_writes(session)
    assert notices(session, "ALTER TABLE t DROP label") == ['NOTICE:  dropping the column also drops columnstore index "t_cs"']
    assert compare(session, fingerprint(columns="id, n")) == []


def test_whole_row_reference(session):
    create_table(session)
    ok(session, f"CREATE INDEX ON t USING columnstore ({INDEXED}, note)")
    assert compare(session, "SELECT sum(hashtext(t::text)) FROM t") == [100]
    ok(session, "ALTER TABLE t ADD gone int DEFAULT 1; ALTER TABLE t DROP gone")
    assert compare(session, "SELECT sum(hashtext(t::text)) FROM t") == [100]


def test_rename(session):
    create_indexed_table(session)
    ok(session, "ALTER TABLE t RENAME n TO swap; ALTER TABLE t RENAME id TO n; ALTER TABLE t RENAME swap TO id; ALTER INDEX t_cs RENAME TO other")
    ok(session, "CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s")
    assert check(session, "s.t") == [100]


def test_set_tablespace(server, database, session):
    create_indexed_table(session)
    ok(session, "SET allow_in_place_tablespaces = on")
    ok(session, f"CREATE TABLESPACE {database} LOCATION ''")
    try:
        for statement in (f"ALTER TABLE t SET TABLESPACE {database}", f"ALTER INDEX t_cs SET TABLESPACE {database}",
                          "REINDEX (TABLESPACE pg_default) INDEX t_cs"):
            ok(session, statement)
            assert check(session) == [100]
            check_writes(session)
    finally:
        server.query("DROP TABLE t", database=database)
        server.query(f"DROP TABLESPACE {database}")


@pytest.mark.gate
def test_set_access_method(session):
    create_indexed_table(session)
    before = ok(session, fingerprint())
    ok(session, "ALTER TABLE t SET ACCESS METHOD columnar")
    assert ok(session, fingerprint()) == before
    write(session)
    ok(session, "CALL orochi.columnar_compact('t')")
    for statement in ("VACUUM t", "REINDEX TABLE t", "REINDEX TABLE CONCURRENTLY t", "VACUUM FULL t"):
        ok(session, statement)
        assert check(session) == []
    assert ok(session, "SELECT orochi.columnstore_refresh('t')") == [("0",)]
    before = ok(session, fingerprint())
    ok(session, "ALTER TABLE t SET ACCESS METHOD heap")
    assert ok(session, fingerprint()) == before
    check_writes(session)


@pytest.mark.parametrize("statement", [CREATE_INDEX, CREATE_CONCURRENTLY], ids=["blocking", "concurrent"])
def test_index_on_columnar_table_stays_empty(session, statement):
    ok(session, f"CREATE TABLE t ({DEFINITION}) USING columnar; {insert('t')}")
    assert notices(session, statement) == ['NOTICE:  columnstore index on table "t" will stay empty']
    write(session)
    assert check(session) == []
    assert ok(session, "SELECT pg_relation_size('t_cs')") == [("8192",)]


# Other relations


def test_unlogged_table_after_crash(make_server):
    server = make_server(config=NO_MAINTENANCE)
    server.query("CREATE EXTENSION orochi")
    with closing(server.connect()) as session:
        create_indexed_table(session, kind="UNLOGGED TABLE")
    with closing(server.restart().connect()) as session:
        assert check(session) == [100]
        ok(session, "CHECKPOINT")
    server.crash()
    with closing(server.start().connect()) as session:
        assert ok(session, "SELECT count(*) FROM t") == [("0",)]
        ok(session, insert("t", 2, ROWS + 1))
        check_writes(session)


def test_temporary_table(session):
    create_table(session, kind="TEMPORARY TABLE")
    # The index either covers the table, or says that it does not.
    reported = notices(session, CREATE_INDEX)
    assert reported or check(session) == [100]
    check_writes(session)
    ok(session, "REINDEX INDEX CONCURRENTLY t_cs")
    assert check(session) == [100]


def test_on_commit_delete_rows(session):
    ok(session, f"CREATE TEMPORARY TABLE t ({DEFINITION}) ON COMMIT DELETE ROWS; {CREATE_INDEX}")
    for first in (1, 2):
        ok(session, "BEGIN")
        check_frozen_load(session, first)
        ok(session, "COMMIT")
        assert ok(session, "SELECT count(*) FROM t") == [("0",)]


def test_materialized_view(session):
    create_table(session)
    ok(session, "CREATE MATERIALIZED VIEW m AS TABLE t; CREATE UNIQUE INDEX ON m (id)")
    await_older_snapshots(session)
    assert notices(session, f"CREATE INDEX ON m USING columnstore ({INDEXED})") == []
    assert check(session, "m") == [100]
    for refresh in ("REFRESH MATERIALIZED VIEW CONCURRENTLY m", "REFRESH MATERIALIZED VIEW m"):
        write(session)
        ok(session, refresh)
        assert ok(session, fingerprint("m")) == ok(session, fingerprint("t"))
        cover(session, "m")
        assert check(session, "m") == [100]
    ok(session, "REFRESH MATERIALIZED VIEW m WITH NO DATA")
    ok(session, "SET orochi.enable_heap_scan = on")
    assert perform(session, fingerprint("m")).error[0] == "55000"


def test_create_table_like(session):
    create_indexed_table(session)
    ok(session, "CREATE TABLE copied (extra int, LIKE t INCLUDING ALL)")
    ok(session, insert("copied", 2, ROWS))
    check_writes(session, "copied")
