"""Broadcast and repartition joins return and modify the same rows as plain tables."""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: Created twice: as plain tables in schema `plain` of the second node, and distributed in `spread`.
TABLES = """
    CREATE TABLE facts (id int PRIMARY KEY, item bigint, kind smallint, code varchar(9), price numeric, mood public.exchange_mood);
    CREATE TABLE items (id int PRIMARY KEY, dropped int, kind int, code text COLLATE "C", price numeric(8, 3), mood public.exchange_mood);
    CREATE TABLE codes (code text PRIMARY KEY, id int, kind int);
    CREATE TABLE kinds (id int PRIMARY KEY, kind int, code text);
    CREATE TABLE events (id int, item int, kind int, code text) USING columnar;
    CREATE TABLE shared (id int, kind int, code text); CREATE TABLE single (LIKE shared); CREATE TABLE here (LIKE shared);
    ALTER TABLE items DROP dropped;
    INSERT INTO facts SELECT i, nullif(i * 7 % 13000, i * 7 % 13000 / 50 * 50), nullif(i % 60, 3), 'c' || nullif(i % 5000, 9), i % 9000 / 4.0,
        (enum_range(NULL::public.exchange_mood))[i % 3] FROM generate_series(1, 15000) i;
    INSERT INTO items SELECT i, nullif(i % 45, 4), 'c' || nullif(i % 7000, 8), i / 4.0, (enum_range(NULL::public.exchange_mood))[i % 3]
        FROM generate_series(1, 12000) i;
    INSERT INTO codes SELECT 'c' || i, nullif(i * 3, 30), i % 70 FROM generate_series(1, 4000) i;
    INSERT INTO kinds SELECT i, nullif(i % 7, 0), (ARRAY['a', 'B', 'c'])[1 + i % 3] || i FROM generate_series(1, 50) i;
    INSERT INTO events SELECT id, item, kind, code FROM facts;
    INSERT INTO shared TABLE kinds; INSERT INTO single TABLE kinds; INSERT INTO here TABLE kinds"""
DISTRIBUTE = """
    SELECT create_distributed_table('facts', 'id', 6), create_distributed_table('items', 'id', 4), create_distributed_table('codes', 'code', 3),
        create_distributed_table('kinds', 'id', 2), create_distributed_table('events', 'id', 6), create_reference_table('shared'),
        create_distributed_table('single', NULL)"""
SUMS = "SELECT count(*), sum(f.id), sum(i.id), count(i.code)"
SMALL = "SELECT i.code, count(*), avg(f.price) FROM facts f JOIN kinds i ON i.id = f.kind GROUP BY 1"
LARGE = "SELECT i.kind, count(*), sum(f.price), max(f.code) FROM facts f JOIN items i ON i.id = f.item GROUP BY 1"

#: Queries, and a pattern for the initials of their exchanges.
QUERIES = {
    SMALL: "B",
    LARGE: "R",
    SMALL.replace("kinds", "here"): "B",
    SMALL.replace("kinds", "single"): "B",
    SMALL.replace("kinds", "shared"): "",
    SMALL.replace("avg", "stddev"): "B",
    f"{SUMS} FROM facts f JOIN events i USING (id)": "",
    f"{SUMS} FROM events f JOIN kinds i ON i.id = f.kind": "B",
    f"{SUMS} FROM events f JOIN items i ON i.id = f.item": "R",
    f"{SUMS} FROM facts f JOIN kinds i ON i.id > f.kind + 40": "B",
    f"{SUMS} FROM facts f LEFT JOIN kinds i ON i.id = f.kind AND i.kind > 2 WHERE coalesce(i.kind, 0) <> 4": "B",
    f"{SUMS} FROM facts f RIGHT JOIN kinds i ON i.id = f.kind": "R+",
    f"{SUMS} FROM facts f LEFT JOIN items i ON i.id = f.item": "R",
    f"{SUMS} FROM facts f LEFT JOIN items i ON i.id = f.item AND i.id IN (7, 14)": ".*",
    f"{SUMS} FROM facts f RIGHT JOIN items i ON i.id = f.item": "R",
    f"{SUMS} FROM facts f FULL JOIN items i ON i.id = f.item": "",
    f"{SUMS} FROM facts f JOIN items i ON i.price = f.price": "RR",
    f"{SUMS} FROM facts f LEFT JOIN items i ON i.code = f.code": "RR",
    f"{SUMS} FROM facts f RIGHT JOIN codes i ON i.code = f.code": "R",
    f"{SUMS} FROM facts f RIGHT JOIN items i ON i.mood = f.mood AND f.id < 9": "B",
    f"{SUMS}, sum(k.kind) FROM facts f JOIN items i ON i.id = f.item LEFT JOIN kinds k ON k.id = i.kind JOIN codes c ON c.code = f.code": "...+",
    f"{SUMS} FROM facts f JOIN (SELECT kind id, min(code) code FROM items GROUP BY 1) i ON i.id = f.kind": "B",
    f"{SUMS} FROM facts f JOIN here i ON i.id = f.kind AND i.code = 'none'": "B",
    f"WITH i AS MATERIALIZED (TABLE kinds) {SUMS} FROM facts f JOIN i ON i.id = f.kind WHERE f.id > (SELECT max(id) FROM i)": "B",
    "SELECT count(*), sum(id) FROM facts f WHERE EXISTS (SELECT FROM items WHERE id = f.item AND kind <> f.kind)": "R",
    "SELECT count(*), sum(id) FROM facts f WHERE NOT EXISTS (SELECT FROM items WHERE id = f.item)": "R",
    "SELECT count(*), sum(id) FROM facts f WHERE NOT EXISTS (SELECT FROM kinds WHERE kind = f.kind)": "B",
    "SELECT id FROM here k WHERE NOT EXISTS (SELECT FROM facts WHERE kind = k.id)": "R*",
    "SELECT f.item, count(DISTINCT f.code), min(i.kind) FROM facts f LEFT JOIN items i ON i.id = f.item GROUP BY 1 HAVING count(*) > 2": "R",
    "SELECT f.id, i.code FROM facts f JOIN items i ON i.id = f.item ORDER BY f.price + i.price DESC, 1 LIMIT 7": "R",
    "SELECT n, (SELECT count(*) FROM facts f JOIN kinds k ON k.id = f.kind WHERE k.kind < n OFFSET 0) FROM generate_series(1, 3) n": "",
    f"SELECT n, (SELECT sum(count) FROM ({SMALL} OFFSET 0) s WHERE code > 'a' || n) FROM generate_series(1, 3) n": ".*",
    "SELECT min(r::text) FROM facts JOIN (SELECT id, tableoid::regclass r FROM here OFFSET 0) h ON h.id = kind": "",
}
WRITES = [
    "UPDATE items i SET price = f.price, code = f.code, mood = f.mood FROM facts f WHERE i.id = f.item AND f.id <= 13000 RETURNING i.id, f.id",
    "UPDATE facts f SET price = i.price FROM items i WHERE i.id = f.item",
    "UPDATE facts f SET kind = g.kind FROM facts g WHERE f.id = g.item AND g.id <= 13000",
    "UPDATE facts f SET kind = c.kind + k.id FROM codes c, here k WHERE f.id = c.id AND k.id = c.kind",
    "UPDATE facts f SET kind = e.kind + 1 FROM codes c, events e WHERE f.id = c.id AND c.id = e.id",
    "UPDATE facts SET kind = n % 9 FROM generate_series(-99000, 9000) n WHERE id = n",
    "UPDATE kinds SET kind = 1 FROM codes",
    "DELETE FROM codes c USING facts f WHERE c.code = f.code AND f.kind > 5",
    "DELETE FROM events e USING items i WHERE e.id = i.id AND i.kind > e.kind",
    "WITH gone AS (DELETE FROM items RETURNING *) UPDATE facts f SET price = g.price FROM gone g WHERE g.id = f.id",
    "WITH gone AS (DELETE FROM items RETURNING id) UPDATE facts f SET price = i.price + (SELECT count(*) FROM gone) FROM items i WHERE i.id = f.id",
    "MERGE INTO items i USING facts f ON i.id = f.id WHEN MATCHED THEN UPDATE SET kind = f.kind WHEN NOT MATCHED THEN INSERT VALUES (f.id, f.kind)",
    "MERGE INTO events e USING facts f ON e.id = f.item AND f.id < 99 WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (f.item, f.id)",
    "MERGE INTO facts f USING items i ON i.id = f.item WHEN MATCHED THEN UPDATE SET kind = i.kind",
    """MERGE INTO events e USING (SELECT * FROM kinds) k ON e.id = k.id AND e.id = k.kind
        WHEN NOT MATCHED THEN INSERT VALUES (k.id, (SELECT item FROM facts WHERE id = k.kind))""",
    """INSERT INTO kinds VALUES (1), (2), (3) ON CONFLICT (id)
        DO UPDATE SET kind = (SELECT count(*) FROM (SELECT generate_series(1, 100001) n) s WHERE n > excluded.id)""",
]
CHECKSUMS = [f"SELECT count(*), sum(hashtext(t::text)) FROM {table} t" for table in ("facts", "items", "codes", "kinds", "events")]


@pytest.fixture(name="sessions", scope="module")
def create_tables(running_cluster):
    opened = [running_cluster.connect(node, options={"search_path": f"{schema},public,orochi"}) for node, schema in [(2, "plain"), (1, "spread")]]
    ok(opened[0], """CREATE TYPE public.exchange_mood AS ENUM ('sad', 'glad'); CREATE DOMAIN public.exchange_id AS int NOT NULL;
        CREATE ROLE exchange_reader; CREATE SCHEMA plain; CREATE SCHEMA spread; GRANT USAGE ON SCHEMA plain, spread TO PUBLIC""")
    for session in opened:
        ok(session, TABLES)
    ok(opened[1], DISTRIBUTE)
    for session in opened:
        ok(session, "ANALYZE facts, items, codes, kinds, events, shared, single; ANALYZE here")
    yield opened
    for session in opened:
        ok(session, "DROP TABLE here; DROP TABLE facts, items, codes, kinds, events, shared, single CASCADE")
    ok(opened[0], "DROP SCHEMA plain, spread CASCADE; DROP TYPE public.exchange_mood; DROP DOMAIN public.exchange_id; DROP ROLE exchange_reader")
    for session in opened:
        session.close()


@pytest.fixture(name="pair")
def session_pair(cluster, sessions):
    """A session with the plain tables, and one with the distributed tables."""
    yield sessions
    for session in sessions:
        ok(session, "ROLLBACK")
        ok(session, "CLOSE ALL; RESET ALL; RESET ROLE; DEALLOCATE ALL")


def plan(session, query, options="VERBOSE"):
    return "\n".join(line for line, in ok(session, f"EXPLAIN ({options}) {query}"))


def exchanges(session, query):
    return "".join(re.findall(r"Exchange \d+: (.)", plan(session, query)))


def compare(pair, *statements, error=None):
    """Runs statements in both sessions, and requires the same rows in any order, or this SQLSTATE."""
    for statement in statements:
        expected, found = (perform(session, statement) for session in pair)
        assert [outcome.error and outcome.error[0] for outcome in (expected, found)] == [error, error], f"{statement}\n{expected}\n{found}"
        assert (found.status, sorted(found.rows or [], key=str)) == (expected.status, sorted(expected.rows or [], key=str)), statement
        assert not [notice for notice in found.notices if "WARNING" in notice]


@pytest.mark.parametrize("query", QUERIES)
def test_same_rows(pair, query):
    if QUERIES[query] == "RR" or QUERIES[query] == "R" and "events" in query:
        # At this size, the fixed cost of an exchange would decide: of a second one, or compared with fetching batches.
        ok(pair[1], "SET seq_page_cost = 0")
    compare(pair, query)
    assert re.fullmatch(QUERIES[query], exchanges(pair[1], query)), plan(pair[1], query)


@pytest.mark.slow
def test_random_joins(pair):
    choice, used = random.Random(settings.SEED).choice, 0
    # Without a fixed cost, exchanges pay for all sizes.
    ok(pair[1], "SET seq_page_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    for _ in range(settings.size(60, 3000)):
        def table():
            name = choice(["facts", "items", "codes", "events"] * 2 + ["kinds", "shared", "single", "here"])
            condition = choice(["id < 3000", "id < 900", "kind < 9", "kind IS NULL", "id IN (3, 6, 21)", "id = 6", "id < 2000 + 0 * random()"])
            return f"(SELECT id, {choice(['kind'] * 5 + ['coalesce(kind, 1) kind'])}, code FROM {name} WHERE {condition})"

        def on(number):
            condition = choice(["{}.id = {}.id", "{}.kind = {}.id", "{}.code = {}.code", "{}.id + 1 = {}.id"])
            return condition.format(f"t{choice(range(number))}", f"t{number}") + choice(["", "", f" AND t0.kind <= t{number}.kind"])

        count = choice([2, 3, 3, 4])
        joins = " ".join(f"{choice(['', '', 'LEFT', 'LEFT', 'RIGHT', 'FULL'])} JOIN {table()} t{number} ON {on(number)}" for number in range(1, count))
        exists = f"EXISTS (SELECT FROM {table()} t{count} WHERE {on(count)})"
        where = choice(["true", "true", "t1.kind IS NULL", exists, f"NOT {exists}"])
        sums = ", ".join(f"sum(t{number}.id)" for number in range(count))
        query = f"SELECT t{choice(range(count))}.{choice(['id', 'kind', 'code'])}, count(*), {sums} FROM {table()} t0 {joins} WHERE {where} GROUP BY 1"
        ok(pair[1], f"SET geqo_threshold = {choice([2, 12, 12])}; SET parallel_setup_cost = {choice([0, 1000, 1000])}")
        compare(pair, query)
        used += bool(exchanges(pair[1], query))
    assert used >= 10


def test_types(pair):
    values = ["id % 2 = 0", "-id::int2", "id * -1e15::int8", "id / 7::float4", "id / -7::float8", "date '1999-12-01' + id", "to_timestamp(id)",
              "id * interval '-1 mon 1 s'", "md5(code)::uuid", "code::char(6)", "code::name", "repeat(code, id * 9)", "int4send(id)", "''::text",
              "to_jsonb(here)", "ARRAY[kind, id]", "ARRAY['glad'::exchange_mood]", "int4range(0, id)", "(id, kind, code)::kinds", "id::bit(7)"]
    source = ", ".join(f"{value} v{number}" for number, value in enumerate(values))
    query = f"""SELECT f.id, s.* FROM facts f JOIN (SELECT id, d, {source} FROM here LEFT JOIN (SELECT 50::exchange_id d) d ON d = id OFFSET 0) s
        ON s.id = f.kind ORDER BY f.id + s.id, 1 LIMIT 60"""
    compare(pair, "SET DateStyle = German; SET IntervalStyle = sql_standard; SET array_nulls = off", query)
    assert exchanges(pair[1], query) == "B"


@pytest.mark.slow
def test_collations(pair):
    if not ok(pair[0], "SELECT FROM pg_collation WHERE collname = 'und-x-icu'"):
        pytest.skip("needs ICU")
    compare(pair, "CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    source = "(SELECT id, upper(code) COLLATE folded code FROM items OFFSET 0) i"
    query = f"{SUMS} FROM codes f JOIN {source} ON i.code = f.code"
    compare(pair, "BEGIN; SET LOCAL seq_page_cost = 0", query)
    assert "R" not in exchanges(pair[1], query)
    compare(pair, f"DELETE FROM codes f USING {source} WHERE i.code = f.code")
    query = 'SELECT min(i.code) FROM facts f JOIN (SELECT id, code COLLATE "und-x-icu" FROM here OFFSET 0) i ON i.id = f.kind'
    compare(pair, query)
    assert exchanges(pair[1], query) == "B"


@pytest.mark.slow
def test_nodes_partition_their_own_rows(pair):
    text = plan(pair[1], LARGE, "ANALYZE, COSTS OFF, TIMING OFF")
    assert 8000 < int(re.search(r"rows sent: (\d+)", text).group(1)) < 12000, text
    assert re.search(r"DistributedScan\) on facts f \(actual rows=0", text), text
    ok(pair[1], "SET orochi.enable_exchange = off")
    compare(pair, LARGE, "BEGIN", WRITES[0])
    assert not exchanges(pair[1], LARGE)


def test_cached_plans(pair):
    query = f"{SUMS} FROM facts f JOIN items i ON i.id = f.item WHERE f.kind <> $1 AND i.kind <> $2"
    compare(pair, f"SET plan_cache_mode = force_generic_plan; PREPARE q (int, int) AS {query}", "EXECUTE q (1, 2)", "EXECUTE q (NULL, 2)", "EXECUTE q (5, 6)")
    assert exchanges(pair[1], "EXECUTE q (1, 2)") == "R"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_spills_in_cursors_and_savepoints(pair, running_cluster, isolation):
    compare(pair, f"BEGIN ISOLATION LEVEL {isolation}; SET LOCAL work_mem = 64", "UPDATE facts SET item = 1 WHERE id < 99", LARGE,
            f"DECLARE c SCROLL CURSOR FOR {LARGE} ORDER BY 2, 1", "DELETE FROM facts WHERE id < 500", "DELETE FROM items WHERE id < 500",
            "SAVEPOINT s", "FETCH 3 FROM c")
    for failing in ("1 / (f.id - 14000) < 9", "1 / (f.kind - i.kind) < 9"):
        query = LARGE.replace("GROUP", f"WHERE ({failing}) IS NOT NULL GROUP")
        assert exchanges(pair[1], query)
        compare(pair, query, error="22012")
        compare(pair, "ROLLBACK TO s", "FETCH 9 FROM c", "FETCH BACKWARD 4 FROM c", LARGE)
    compare(pair, "CLOSE c")
    assert [running_cluster.scalar("SELECT count(*) FROM pg_ls_tmpdir()", node=node) for node in (1, 2, 3)] == ["0"] * 3


def test_input_with_its_own_exchanges_and_subtransactions(pair):
    compare(pair, f"""CREATE FUNCTION attempts() RETURNS SETOF bigint ROWS 3 LANGUAGE plpgsql AS $$ BEGIN
        FOR n IN 0..2 LOOP BEGIN
            DELETE FROM facts WHERE kind = 10 + n;
            RETURN NEXT (SELECT max(10 + n / (n * k.id)) FROM facts f JOIN here k ON k.id = f.kind);
        EXCEPTION WHEN division_by_zero THEN RETURN QUERY SELECT count(*) FROM ({SMALL}) s; END; END LOOP; END $$""")
    query = "SELECT n, count(*) FROM facts JOIN attempts() n ON kind = n GROUP BY 1"
    assert exchanges(pair[1], query) == "B"
    compare(pair, "BEGIN", query, *CHECKSUMS)


@pytest.mark.slow
def test_cancellation(pair):
    for milliseconds in (2, 5, 10, 20, 40, 80):
        outcome = perform_within(pair[1], milliseconds, LARGE)
        assert outcome.error is None or outcome.error[0] == "57014"
    compare(pair, LARGE)


def test_privileges_and_policies(pair):
    compare(pair, "BEGIN")
    for table in ("facts", "items"):
        compare(pair, f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY", f"CREATE POLICY few ON {table} USING (kind > 3)")
    # GRANT takes no table lock, and autovacuum waits for its row of pg_class. An ALTER TABLE after it could deadlock, also on a plain table.
    compare(pair, "GRANT SELECT, UPDATE ON items TO exchange_reader", "CREATE VIEW all_facts AS TABLE facts", "GRANT SELECT ON all_facts TO PUBLIC")
    compare(pair, "SAVEPOINT s; SET ROLE exchange_reader", LARGE.replace("facts", "all_facts"))
    compare(pair, LARGE, error="42501")
    compare(pair, "ROLLBACK TO s", "GRANT SELECT ON facts TO exchange_reader", "SET ROLE exchange_reader", LARGE, WRITES[0])
    assert exchanges(pair[1], LARGE) == exchanges(pair[1], LARGE.replace("facts", "all_facts")) == "R"


@pytest.mark.parametrize("call", [
    "orochi_internal.exchange_add(1, id)", "orochi_internal.exchange_request(id, '\"Take\"', '')",
    "(SELECT a FROM orochi_internal.exchange_rows(id) t (a int))"])
@pytest.mark.slow
def test_functions_are_reserved(pair, call):
    for statement in (f"SELECT {call} FROM kinds", f"UPDATE kinds SET kind = kind RETURNING {call}"):
        assert perform(pair[1], statement).error[0] == "42501"


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize("statement", WRITES)
def test_same_writes(pair, statement):
    compare(pair, "BEGIN; SET LOCAL work_mem = 256", statement, *CHECKSUMS, "SELECT count(*) FROM events WHERE id IN (7, 14, 700)")


def test_commit(pair):
    compare(pair, "SET work_mem = 64", WRITES[0], f"INSERT INTO codes SELECT 'new' || kind, count FROM ({LARGE}) s WHERE kind > 0", *CHECKSUMS)


def test_update_rechecks_concurrently_changed_rows(pair, running_cluster):
    statement = "UPDATE items i SET kind = i.kind + f.kind FROM facts f WHERE i.id = f.id AND i.kind < 110"
    waits = "SELECT FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"
    for session, schema in zip(pair, ("plain", "spread"), strict=True):
        with ThreadPoolExecutor(1) as pool, closing(running_cluster.connect(2)) as other:
            ok(other, f"BEGIN; UPDATE {schema}.items SET kind = kind + 100 WHERE id < 30")
            waiting = pool.submit(ok, session, f"BEGIN; {statement}")
            process.wait_until(lambda: any(server.query(waits) for server in running_cluster.servers), 120, "the UPDATE waits")
            ok(other, "COMMIT")
            waiting.result()
    compare(pair, *CHECKSUMS)
