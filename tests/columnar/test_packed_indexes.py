"""Every reader of a packed index gets the same result as on a heap."""

import io
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg2.errors
import pytest

from harness import damage, packed, process, randomtypes, settings, twins
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar indexes")

ROWS = "SELECT i, nullif(i * 7 % 11, 3), nullif(i * 13 % 97, 5), nullif(i % 41, 7)::text FROM generate_series({}, {}) i"
BY_INDEX = {"enable_seqscan": "off", "enable_bitmapscan": "off", "enable_sort": "off", "jit": "off"}
ORDERS = ("a, b DESC, s NULLS FIRST, k", "s DESC NULLS LAST, a DESC, b, k", "b, a, s, k")


def create(server, database):
    session = server.connect(database, options=BY_INDEX)
    twins.create(session.cursor(), "t", "k int PRIMARY KEY, a int, b bigint, s text", [f"INSERT INTO {{}} {ROWS.format(1, 3000)}"])
    packed.pack(server, database, "c_t")
    return session


@pytest.fixture
def db(server, database):
    """The heap h_t, and c_t with the same rows and packed indexes."""
    with closing(create(server, database)) as session:
        yield session


def same(session, sql, error=None):
    heap, ours = (perform(session, sql.replace("{}", table)) for table in ("h_t", "c_t"))
    assert (ours.status, ours.rows, ours.detail) == (heap.status, heap.rows, heap.detail and heap.detail.replace("h_t", "c_t")), sql
    assert [outcome.error and outcome.error[0] for outcome in (heap, ours)] == [error, error], f"{sql}: {ours}"
    return ours.rows


def verify(session):
    same(session, "SELECT * FROM {} ORDER BY k")
    if not perform(session, "CREATE EXTENSION IF NOT EXISTS amcheck").error:
        ok(session, "SELECT bt_index_check(indexrelid, true), bt_index_parent_check(indexrelid, true) FROM pg_index WHERE indrelid = 'c_t'::regclass")


def condition(rng):
    def value(column):
        number = "NULL" if rng.random() < 0.06 else rng.randrange(-1, {"a": 12, "b": 99, "s": 42, "k": 3400}[column])
        return f"(SELECT ({number})::{'text' if column == 's' else rng.choice(('int2', 'int4', 'int8'))})"

    column, row = rng.choice("aabbssk"), rng.sample("absk", rng.choice((2, 3)))
    inequality = rng.choice(("<", "<=", ">=", ">"))
    array = f"ANY (ARRAY[{', '.join(value(column) for _ in range(rng.randrange(1, 6)))}])"
    return rng.choice((f"{column} = {value(column)}", f"{column} {inequality} {value(column)}", f"{column} = {array}", f"{column} {inequality} {array}",
                       f"{column} IS {rng.choice(('', 'NOT'))} NULL", f"({', '.join(row)}) {inequality} ({', '.join(map(value, row))})"))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("order", ORDERS)
def test_random_scans(db, order):
    """All kinds of scan keys, on packed, deleted, copied and new entries, with cursors that change direction."""
    rng = random.Random(f"{settings.SEED}/{order}")
    same(db, "ALTER TABLE {} DROP CONSTRAINT {}_pkey")
    ok(db, f"CREATE UNIQUE INDEX ON c_t ({order})")
    assert packed.is_packed(db, "c_t")
    for key in rng.sample(range(1, 3000), 30):
        perform(db, f"BEGIN; INSERT INTO c_t {ROWS.format(key, key)}")
        ok(db, "ROLLBACK")
    same(db, f"INSERT INTO {{}} {ROWS.format(3001, 3300)}; UPDATE {{}} SET b = b + k % 2 WHERE k % 9 = 0; DELETE FROM {{}} WHERE k % 14 = 0")
    for _ in range(settings.size(60, 1500)):
        where = " AND ".join(condition(rng) for _ in range(rng.randrange(1, 4)))
        same(db, f"SET LOCAL enable_bitmapscan = on; SET LOCAL enable_indexscan = off; SELECT count(*), sum(k) FROM {{}} WHERE {where}")
        ok(db, f"BEGIN; SET LOCAL enable_indexonlyscan = {rng.choice(('on', 'off'))}")
        same(db, f"DECLARE {{}} SCROLL CURSOR FOR SELECT * FROM {{}} WHERE {where} ORDER BY {order}")
        for fetch in ("ALL", *rng.choices(("1", "7", "300", "BACKWARD 1", "BACKWARD 9", "BACKWARD 200"), k=6), "BACKWARD ALL", "2"):
            same(db, f"FETCH {fetch} FROM {{}} -- {where}")
        ok(db, "COMMIT")
    assert "PackedIndexScan" in ok(db, f"EXPLAIN SELECT * FROM c_t ORDER BY {order}")[0][0]
    verify(db)


def test_constraints(db):
    for _ in range(2):
        same(db, "INSERT INTO {} VALUES (7)", "23505")
    same(db, "UPDATE {} SET k = 8 WHERE k = 9", "23505")
    same(db, "SET LOCAL orochi.row_store_rows = 0; UPDATE {} SET k = CASE k WHEN 2500 THEN 10 ELSE -k END WHERE k > 2000", "23505")
    with pytest.raises(psycopg2.errors.UniqueViolation):
        db.cursor().copy_expert("COPY c_t (k) FROM STDIN", io.StringIO("5000\n11\n"))
    same(db, "INSERT INTO {} AS t VALUES (7), (12), (4000) ON CONFLICT (k) DO UPDATE SET a = t.a + 1 RETURNING *")
    same(db, "DELETE FROM {} WHERE k = 13; INSERT INTO {} VALUES (13), (14) ON CONFLICT DO NOTHING RETURNING *")
    same(db, "CREATE TABLE {}_child (k int REFERENCES {}); INSERT INTO {}_child VALUES (15)")
    same(db, "DELETE FROM {} WHERE k = 15", "23503")
    same(db, "DROP TABLE {}_child; ALTER TABLE {} DROP CONSTRAINT {}_pkey")
    assert perform(db, "CREATE UNIQUE INDEX ON c_t (a)").error[:2] == ("23505", "c_t_a_idx")
    for constraint, error in (("UNIQUE (k) INCLUDE (s) DEFERRABLE INITIALLY DEFERRED", "23505"), ("UNIQUE NULLS NOT DISTINCT (a, k) DEFERRABLE", "23505"),
                              ("EXCLUDE (k WITH =) DEFERRABLE", "23P01")):
        same(db, f"ALTER TABLE {{}} ADD CONSTRAINT {{}}_key {constraint}")
        assert packed.is_packed(db, "c_t") == constraint.startswith("UNIQUE")
        same(db, "INSERT INTO {} VALUES (2)", error)
        same(db, "UPDATE {} SET k = 41 - k WHERE k IN (20, 21)")
        verify(db)
        same(db, "ALTER TABLE {} DROP CONSTRAINT {}_key")
    same(db, "CREATE UNIQUE INDEX ON {} (abs(k))")
    same(db, "INSERT INTO {} VALUES (-30)", "23505")


@pytest.mark.slow
@pytest.mark.parametrize(("change", "end", "duplicates"),
                         [("DELETE FROM c_t", "COMMIT", 2), ("DELETE FROM c_t", "ROLLBACK", 3), ("UPDATE c_t SET a = 0", "COMMIT", 3)])
def test_inserts_wait_for_a_change_of_their_key(db, server, database, change, end, duplicates):
    def insert():
        with closing(server.connect(database, name="inserter")) as session:
            return perform(session, "INSERT INTO c_t VALUES (5)").error

    waiting = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'inserter' AND wait_event = 'transactionid'"
    ok(db, f"BEGIN; {change} WHERE k = 5")
    with ThreadPoolExecutor(3) as pool:
        inserts = [pool.submit(insert) for _ in range(3)]
        try:
            process.wait_until(lambda: server.scalar(waiting) == "3", 30, "the inserts wait")
        finally:
            ok(db, end)
    assert [error[0] for future in inserts if (error := future.result())] == ["23505"] * duplicates
    assert ok(db, "SELECT k FROM c_t WHERE k BETWEEN 5 AND 6") == [("5",), ("6",)]


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_upserts(db, isolation):
    ok(db, f"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {isolation}")
    for first, change in ((100, "SELECT"), (200, "CREATE UNIQUE INDEX ON {} (b, k)"), (300, "REINDEX TABLE {}")):
        same(db, change)
        for low, action in ((first, "NOTHING"), (first + 5, "UPDATE SET a = t.a + excluded.k WHERE t.k % 3 > 0")):
            same(db, f"DELETE FROM {{}} WHERE k = {low + 7}")
            same(db, f"INSERT INTO {{}} AS t {ROWS.format(low, low + 9)} ON CONFLICT (k) DO {action} RETURNING *")
        same(db, f"INSERT INTO {{}} VALUES ({first - 1}), ({first - 1}) ON CONFLICT (k) DO UPDATE SET a = 0", "21000")
        assert packed.is_packed(db, "c_t")
        verify(db)


@pytest.mark.parametrize("second", ["UNIQUE (b, k)", "UNIQUE NULLS NOT DISTINCT (a, k)", "EXCLUDE (b WITH =, k WITH =)"])
def test_upserts_with_several_constraints(db, second):
    """A row that conflicts in both is found by the arbiter, before the other constraint can fail."""
    same(db, f"ALTER TABLE {{}} ADD CONSTRAINT {{}}_key {second}; REINDEX TABLE {{}}")
    size = ok(db, "SELECT pg_relation_size('c_t_pkey')")
    targets = ["(k)", "", "ON CONSTRAINT {}_key"]
    for number, target in enumerate(targets):
        same(db, f"INSERT INTO {{}} {ROWS.format(number * 20 + 1, number * 20 + 20)} ON CONFLICT {target} DO NOTHING RETURNING *")
    same(db, f"INSERT INTO {{}} AS t {ROWS.format(2990, 3010)} ON CONFLICT (k) DO UPDATE SET s = 'new' RETURNING *")
    same(db, "INSERT INTO {} VALUES (500, -1, -1) ON CONFLICT ON CONSTRAINT {}_key DO NOTHING", "23505")
    assert int(ok(db, "SELECT pg_relation_size('c_t_pkey')")[0][0]) <= int(size[0][0]) + 8192 and packed.is_packed(db, "c_t")
    verify(db)


@pytest.mark.slow
@pytest.mark.parametrize("action", ["NOTHING", "UPDATE SET a = 0"])
def test_upsert_of_a_row_packed_after_the_snapshot(db, server, database, action):
    for table in ("h_t", "c_t"):
        ok(db, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        with closing(server.connect(database)) as other:
            ok(other, f"INSERT INTO {table} VALUES (0); REINDEX INDEX {table}_pkey")
        assert perform(db, f"INSERT INTO {table} VALUES (0) ON CONFLICT (k) DO {action}").error[0] == "40001"
        ok(db, "ROLLBACK")


def after_waiting(server, blocker, change, session, statement):
    """The outcome of a statement that waits until a change commits."""
    waiting = f"SELECT cardinality(pg_blocking_pids({session.get_backend_pid()}))"
    ok(blocker, f"BEGIN; {change}")
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(perform, session, statement)
        try:
            process.wait_until(lambda: server.scalar(waiting) == "1", 30, "the statement waits")
        finally:
            ok(blocker, "COMMIT")
    return outcome.result()


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["SELECT k, a FROM {0} WHERE k BETWEEN 4 AND 8 ORDER BY k FOR UPDATE",
                                       "UPDATE {0} x SET b = y.b + (SELECT max(k) FROM {0} WHERE k < x.a) "
                                       "FROM {0} y WHERE y.k = x.k + 9 AND x.k BETWEEN 4 AND 8 RETURNING x.*"])
def test_concurrently_updated_rows_are_rechecked(db, server, database, statement):
    change = "UPDATE {0} SET k = -5 WHERE k = 5; UPDATE {0} SET a = 77 WHERE k = 6; DELETE FROM {0} WHERE k = 7"
    assert "PackedIndexScan" in str(ok(db, f"EXPLAIN VERBOSE {statement.format('c_t')}"))
    with closing(server.connect(database)) as other:
        heap, ours = (sorted(after_waiting(server, other, change.format(table), db, statement.format(table)).rows) for table in ("h_t", "c_t"))
    assert ours == heap and len(ours) == 3


@pytest.mark.slow
@pytest.mark.parametrize(("columns", "options"), [("k", {}), ("k, a", {}), ("k, a", {"enable_bitmapscan": "on", "enable_indexscan": "off"})])
def test_plan_that_waits_for_another_format(db, server, database, columns, options):
    rebuild = "SELECT orochi.columnar_set_index_format('c_t', '{}'); REINDEX INDEX c_t_pkey"
    query = f"SELECT {columns} FROM {{}} WHERE k = 5 OR k = 900"
    rows = same(db, f"PREPARE {{}} AS {query} ORDER BY k; EXECUTE {{}}")
    with closing(server.connect(database, options={**BY_INDEX, **options})) as other:
        same(other, f"PREPARE {{}} AS {query} ORDER BY k")
        for _ in range(4):
            assert after_waiting(server, other, rebuild.format("dense"), db, "EXECUTE c_t").rows == rows
            same(other, "EXECUTE {}")
            assert after_waiting(server, db, rebuild.format("packed"), other, "EXECUTE c_t").rows == rows
            for session in (other, db):
                same(session, "EXECUTE {}")
    verify(db)


def test_known_readers_do_not_expand_an_index(db):
    ok(db, "CREATE INDEX ON c_t USING hash (b)")
    same(db, "BEGIN; DECLARE {} CURSOR FOR SELECT * FROM {} ORDER BY k; FETCH {}")
    same(db, "DO $$ BEGIN PERFORM 1 / (k - 5) FROM {} WHERE k > 3; EXCEPTION WHEN division_by_zero THEN END $$")
    same(db, "UPDATE {} SET a = (SELECT count(*) FROM {} WHERE b = 7) WHERE k = 5 RETURNING *")
    same(db, "WITH w AS (INSERT INTO {} VALUES (8) ON CONFLICT (k) DO UPDATE SET a = 0) SELECT a FROM {} WHERE k = 9")
    same(db, "INSERT INTO {} SELECT k + 1 FROM {} WHERE k > 2995 ON CONFLICT DO NOTHING RETURNING *")
    ok(db, "COMMIT; DROP INDEX c_t_b_idx")
    assert packed.total_size(db, "c_t_pkey") <= 4 * 8192
    verify(db)


@pytest.mark.slow
def test_plan_shapes(db):
    for query in ("SELECT k FROM {} WHERE k < 5 ORDER BY k DESC", "SELECT t, tableoid = '{}'::regclass FROM {} t WHERE k = 5 AND a > 0",
                  "SELECT i, (SELECT a FROM {} WHERE k = (SELECT min(k) FROM {} WHERE k > i)) FROM generate_series(2995, 3001) i",
                  "WITH w AS MATERIALIZED (SELECT * FROM {} WHERE k < 99) SELECT a, sum(b) FROM w GROUP BY a ORDER BY a",
                  "SELECT * FROM (SELECT k, a FROM {} UNION ALL SELECT k, a FROM {}) u ORDER BY k DESC LIMIT 5",
                  "SELECT count(*), sum(y.b) FROM {} x JOIN {} y USING (a) WHERE x.k < 50 AND y.k > 2900"):
        for options in ("VERBOSE", "ANALYZE, FORMAT YAML"):
            assert "PackedIndexScan" in str(ok(db, f"EXPLAIN ({options}) {query.replace('{}', 'c_t')}"))
        same(db, query)
        same(db, f"SET LOCAL {'debug_parallel_query' if db.server_version >= 160000 else 'force_parallel_mode'} = on; {query}")
    for columns, lock in (("k", ""), ("a", ""), ("*", "FOR UPDATE")):
        same(db, f"DECLARE c CURSOR FOR SELECT {columns} FROM {{}} WHERE k > 9 ORDER BY k {lock}; MOVE 3 c; DELETE FROM {{}} WHERE CURRENT OF c RETURNING *")
    verify(db)


@pytest.mark.slow
def test_write_skew_is_detected(db, server, database):
    with closing(server.connect(database, options=BY_INDEX)) as other:
        for session in (db, other):
            ok(session, "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM c_t WHERE k > 2990")
        ok(db, "INSERT INTO c_t VALUES (4000); COMMIT")
        assert perform(other, "INSERT INTO c_t VALUES (4001); COMMIT").error[0] == "40001"


@pytest.mark.slow
def test_maintenance_and_cached_plans(db, server, database):
    parallel = {"min_parallel_table_scan_size": 0, "min_parallel_index_scan_size": 0, "parallel_setup_cost": 0, "parallel_tuple_cost": 0}
    plans = [(parallel, "SELECT sum(b) FROM {} WHERE k > 10"),
             ({**parallel, "enable_bitmapscan": "on", "enable_indexscan": "off"}, "SELECT sum(b) FROM {} WHERE k < 900 OR a = 2"),
             ({"enable_hashjoin": "off", "enable_nestloop": "off"}, "SELECT sum(y.k) FROM {} x JOIN {} y USING (a) WHERE x.k < 30"),
             ({"enable_hashjoin": "off", "enable_mergejoin": "off"}, "SELECT sum(y.a) FROM {} x JOIN {} y ON y.k = x.b"),
             ({}, "SELECT min(k), max(k), (SELECT sum(k) FROM {} WHERE s || 'x' = '5x' AND a > 2) FROM {}")]
    same(db, "CREATE INDEX ON {} (a); CREATE INDEX ON {} ((s || 'x')) WHERE a > 2; CREATE INDEX ON {} (b) WHERE k < 0")
    ok(db, "SELECT orochi.columnar_set_index_format('c_t', 'dense')")
    ok(db, "VACUUM FULL c_t")
    assert not packed.is_packed(db, "c_t")
    ok(db, "SELECT orochi.columnar_set_index_format('c_t', 'packed'); SET min_parallel_table_scan_size = 0; SET maintenance_work_mem = '128MB'")
    readers = [server.connect(database, options={**BY_INDEX, **options}) for options, _ in plans]
    for reader, (_, query) in zip(readers, plans, strict=True):
        same(reader, f"PREPARE {{}} AS {query}; EXECUTE {{}}")
    steps = ("REINDEX TABLE c_t", "VACUUM ANALYZE c_t", "CALL orochi.columnar_compact('c_t')", "REINDEX TABLE CONCURRENTLY c_t", "CLUSTER c_t USING c_t_a_idx",
             "CREATE UNIQUE INDEX CONCURRENTLY ON c_t (b, k)", "ALTER TABLE c_t ALTER a TYPE int2", "ALTER TABLE c_t ALTER s TYPE varchar",
             "ALTER TABLE c_t SET UNLOGGED", "BEGIN; TRUNCATE c_t; ROLLBACK", "ALTER TABLE c_t SET ACCESS METHOD heap")
    for number, step in enumerate(steps):
        same(db, f"UPDATE {{}} SET b = b + 1 WHERE k % 20 = {number}; DELETE FROM {{}} WHERE k % 100 = {number}")
        ok(db, step)
        assert packed.is_packed(db, "c_t") == (step != steps[-1]), step
        for reader in readers:
            same(reader, "EXECUTE {}")
        same(db, "INSERT INTO {} VALUES (99)", "23505")
        verify(db)
    for reader in readers:
        reader.close()


@pytest.mark.slow
def test_key_types(db):
    """The wide strings make a tree of three levels."""
    rng = random.Random(settings.SEED)
    ok(db, randomtypes.PREPARATION)
    cases = [("text", "repeat(md5(k::text), 150)"), ("name", "k % 300"), ("numeric", "k / 8.0")]
    for kind in randomtypes.TYPES:
        if kind.index == "btree" and kind.ordered:
            literals = [literal for literal in (kind.literal(rng) for _ in range(20)) if len(literal) < 1000]
            cases.append((kind.sql, f"CASE k % 21 {' '.join(f'WHEN {n} THEN ({literal})::{kind.sql}' for n, literal in enumerate(literals))} END"))
    for kind, value in cases:
        ok(db, f"""DROP TABLE h_t, c_t; CREATE TEMP TABLE h_t AS SELECT k, ({value})::{kind} AS v FROM generate_series(1, 2100) k;
            CREATE TEMP TABLE c_t USING columnar AS TABLE h_t; SELECT orochi.columnar_set_index_format('c_t', 'packed'); CREATE INDEX ON c_t (v, k)""")
        assert packed.is_packed(db, "c_t"), kind
        same(db, "INSERT INTO {} SELECT -k, v FROM h_t WHERE k BETWEEN 1 AND 30")
        same(db, f"SELECT k, md5(v::text) FROM {{}} ORDER BY v DESC, k DESC -- {kind}")
        for operator in ("=", ">"):
            same(db, f"SELECT sum(k) FROM {{}} WHERE v {operator} (SELECT v FROM h_t WHERE k = 1) -- {kind}")


@pytest.mark.slow
@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_subscriber(db, make_server, identity):
    if identity == "FULL":
        ok(db, "ALTER TABLE c_t DROP CONSTRAINT c_t_pkey; CREATE INDEX ON c_t (b)")
    publisher = make_server(name="publisher")
    publisher.query(f"CREATE TABLE c_t (k int PRIMARY KEY, a int, b bigint, s text); INSERT INTO c_t {ROWS.format(1, 3000)}")
    publisher.query(f"ALTER TABLE c_t REPLICA IDENTITY {identity}; CREATE PUBLICATION p FOR TABLE c_t")
    ok(db, "CREATE SUBSCRIPTION s CONNECTION %s PUBLICATION p WITH (copy_data = false)", (publisher.dsn(),))
    try:
        changes = "UPDATE {0} SET a = -1 WHERE k % 50 = {1}; DELETE FROM {0} WHERE k % 70 = {1}; INSERT INTO {0} VALUES (-{1})"
        for number in (1, 2):
            assert packed.is_packed(db, "c_t")
            publisher.query(changes.format("c_t", number))
            ok(db, changes.format("h_t", number))
            process.wait_until(lambda key=-number: ok(db, f"SELECT FROM c_t WHERE k = {key}"), 60, "the changes are applied")
            verify(db)
            same(db, "SELECT sum(k) FROM {} WHERE b < 50")
            ok(db, "REINDEX TABLE c_t")
    finally:
        ok(db, "DROP SUBSCRIPTION s")


@pytest.mark.slow
def test_damage_is_reported(make_server):
    server = make_server(name="damaged")
    damage.without_checksums(server)
    create(server, "postgres").close()
    for offset, data in ((8192, bytes(8192)), (2 * 8192, bytes(8192)), (8192 + 48, b"\xff" * 4), (2 * 8192 + 40, b"\xff" * 4)):
        path = server.data / server.scalar("SELECT pg_relation_filepath('c_t_pkey')")
        server.stop()
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(data)
        with closing(server.start().connect(options=BY_INDEX)) as session:
            for statement in ("SELECT * FROM c_t WHERE k = 1", "INSERT INTO c_t VALUES (1)"):
                assert perform(session, statement).error[0] == "XX002"
            ok(session, "REINDEX TABLE c_t")
            verify(session)
