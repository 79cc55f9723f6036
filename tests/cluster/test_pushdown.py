"""What nodes execute of a query, and that the result is that of one server."""

import random
import re
from collections import Counter

import pytest

from harness import process, settings, tenant_queries
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

STATEMENTS = settings.size(400, 10_000)
OPTIONS = {"search_path": "public,orochi", "app.tenant": "4", "jit": "off"}
EXTRA = """CREATE FUNCTION halve(numeric) RETURNS numeric IMMUTABLE RETURN $1 / 2;
    CREATE AGGREGATE half_sum(numeric) (SFUNC = numeric_add, STYPE = numeric, COMBINEFUNC = numeric_add, FINALFUNC = halve);
    CREATE FUNCTION local_n(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN (SELECT n FROM local WHERE id = $1); END';
    CREATE FUNCTION rank_of(state) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN ascii($1::text); END';
    CREATE CAST (state AS int) WITH FUNCTION rank_of; ANALYZE"""


@pytest.fixture(scope="module")
def sessions(installation):
    """A session in a database that is not distributed, then one on each node."""
    cluster = Cluster(installation, config={"autovacuum": "off"})
    try:
        first = cluster.start().servers[0]
        first.create_database("plain")
        opened = [first.connect("plain", options=OPTIONS), *(cluster.connect(node, options=OPTIONS) for node in (1, 2, 3))]
        ok(opened[1], "CREATE ROLE member; CREATE ROLE auditor; CREATE ROLE stranger")
        for session in opened[:2]:
            ok(session, tenant_queries.TYPES)
        for name, (distribution, key, rows) in tenant_queries.TABLES.items():
            for session in opened[:2] if distribution else opened:
                ok(session, tenant_queries.TABLE.format(name=name, key=key, rows=rows) + f"; GRANT SELECT ON {name} TO member, auditor")
            if distribution == "reference":
                ok(opened[1], f"SELECT create_reference_table('{name}')")
            elif distribution:
                ok(opened[1], f"SELECT create_distributed_table('{name}', 'tenant', {distribution})")
        for session in opened[:2]:
            ok(session, tenant_queries.SECURITY)
            ok(session, EXTRA)
        yield opened
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(autouse=True)
def reset(sessions):
    yield
    for session in sessions:
        ok(session, "ROLLBACK; RESET ROLE; RESET ALL; DEALLOCATE ALL")


def result(session, query, is_ordered=True):
    outcome = perform(session, query)
    if outcome.error:
        print(outcome)
        return outcome.error[0]
    return outcome.rows if is_ordered else sorted(outcome.rows, key=str)


def explained(session, query, label):
    lines = [line.strip() for line, in ok(session, f"EXPLAIN (VERBOSE) {query}")]
    return [line.removeprefix(f"{label}:").strip() for line in lines if line.startswith(f"{label}:")]


def compare(sessions, query):
    expected = ok(sessions[0], query)
    assert [ok(session, query) for session in sessions[1:]] == [expected] * (len(sessions) - 1), query


@pytest.mark.parametrize("query, shipped", [
    ("SELECT id FROM orders WHERE state = 'paid' AND state::text <> 'x' ORDER BY 1", "public.state.*'x'"),
    ("SELECT id FROM orders WHERE mail = 'Ann' AND cost > 2::amount ORDER BY 1", "citext.*amount"),
    ("SELECT id FROM orders WHERE slug(label) = 'a' ORDER BY 1", "slug"),
    ("SELECT id FROM orders WHERE (day, id) > ('2026-02-01', 5) ORDER BY day, id LIMIT 9223372036854775807 OFFSET 3", "ROW.*LIMIT"),
    ("SELECT id FROM orders WHERE (body ->> 'n')::int = marks[1] + (p).x AND marks::bigint[] <> '{}' ORDER BY 1", r"(?=.*bigint\[\]).*marks\[1\]"),
    ("SELECT id FROM orders WHERE to_tsvector('english', mail) @@ 'bob' ORDER BY 1", "to_tsvector"),
    ("SELECT state, stddev(n), count(*), avg(cost), max(state), sum(id::numeric) FROM orders GROUP BY 1 HAVING variance(id) > 0 ORDER BY 1", "stddev"),
    ("SELECT first(label, id), last(n, id), approx_count_distinct(state), histogram(n, 0, 10, 3) FROM orders", "first.*histogram"),
    ("SELECT avg(marks::vector), half_sum(n) FILTER (WHERE id > 5), round(corr(n, id)::numeric, 9) FROM orders", "avg.*half_sum.*corr"),
    ("SELECT stddev(n), half_sum(n), count(*) FROM orders WHERE id < 0", "stddev"),
    ("SELECT bit_or(n), min(state), max(marks) FROM orders", "SELECT bit_or"),
    ("SELECT id, rank() OVER (PARTITION BY tenant ORDER BY n) FROM orders ORDER BY cost, id LIMIT 9 OFFSET 2", "OVER.*LIMIT"),
    ("SELECT DISTINCT tenant, rank() OVER (PARTITION BY tenant ORDER BY n) FROM orders GROUP BY tenant, n ORDER BY 2 DESC, 1", "DISTINCT.*OVER"),
    ("SELECT n, n, count(*) OVER (PARTITION BY tenant) FROM orders ORDER BY 1 DESC, 2, 3 LIMIT 7", "OVER.*LIMIT"),
    ("SELECT DISTINCT ON (tenant) id AS n FROM orders o ORDER BY tenant, o.n, id", "DISTINCT ON"),
    ("SELECT sum(id) FROM (SELECT id, row_number() OVER (PARTITION BY tenant ORDER BY id) AS r FROM orders) s JOIN local USING (id) WHERE r = 1", "OVER.*= 1"),
    ("SELECT o.state, sum(l.id) FROM orders o, LATERAL (SELECT id FROM items WHERE tenant = o.tenant ORDER BY id LIMIT 2) l GROUP BY 1 ORDER BY 1", "LATERAL"),
    ("SELECT id, (SELECT max(id) FROM items WHERE tenant = o.tenant) FROM orders o ORDER BY 1", "items.*orders"),
    ("SELECT id, n FROM orders WHERE cost > 1 UNION ALL SELECT id, n FROM other ORDER BY 1, 2 LIMIT 5", "LIMIT"),
    ("SELECT count(*), sum(u.id) FROM (TABLE orders UNION ALL TABLE notes) u JOIN kinds k USING (n) WHERE u.id > 3", "UNION ALL.*JOIN|JOIN.*UNION ALL"),
    ("SELECT sum(a) FROM (SELECT id, n FROM orders UNION ALL SELECT n, id FROM items) u (a, b) WHERE b IN (SELECT n FROM kinds)", "UNION ALL"),
    ("SELECT n FROM (TABLE orders UNION ALL TABLE other) u ORDER BY id, n LIMIT 5", "LIMIT"),
])
def test_shipped(sessions, query, shipped):
    compare(sessions, query)
    statements = explained(sessions[1], query, "Remote Statement")
    assert statements and all(re.search(shipped, statement) for statement in statements), statements


@pytest.mark.parametrize("query", [
    "SELECT count(*), stddev(o.n), string_agg(k.label, ',' ORDER BY k.id) FROM kinds k LEFT JOIN orders o ON o.n = k.n AND o.tenant = $1",
    "SELECT o.n, count(i.id) FROM (SELECT * FROM paid WHERE tenant = $1) o FULL JOIN (SELECT * FROM items WHERE tenant = $1) i USING (n)"
    " GROUP BY CUBE (1) ORDER BY 1, 2",
    "SELECT n FROM orders WHERE tenant = $1 EXCEPT SELECT n FROM items WHERE tenant = $1 ORDER BY 1",
    "SELECT id, ntile(3) OVER (ORDER BY id) FROM orders o WHERE tenant = $1 AND id NOT IN (SELECT id FROM items WHERE tenant = o.tenant) ORDER BY 1",
    "SELECT json_agg(s ORDER BY id)::text FROM (SELECT id, day, now() > day AS past FROM kinds) s, items i (t, j) WHERE t = $1 AND j = 3",
    """WITH RECURSIVE r AS (SELECT tenant, id FROM orders WHERE tenant = $1 UNION SELECT n.tenant, n.id FROM r
        JOIN notes n ON n.tenant = r.tenant AND n.id > r.id)
       SELECT id FROM r ORDER BY 1""",
    "SELECT o.id FROM orders o JOIN items i USING (tenant) WHERE tenant = $1 ORDER BY 1 LIMIT 2 FOR UPDATE OF o SKIP LOCKED",
])
def test_router_queries(sessions, query):
    for session in sessions:
        ok(session, f"SET plan_cache_mode = force_generic_plan; PREPARE p (bigint) AS {query}")
    for tenant in (1, 2, 3, 4, 2 ** 40, "NULL"):
        compare(sessions, f"EXECUTE p ({tenant})")
    assert ok(sessions[1], "EXPLAIN (COSTS OFF) EXECUTE p (3)")[0] == ("Custom Scan (DistributedScan)",)
    assert sorted(len(nodes) for session in sessions[1:] for nodes in explained(session, "EXECUTE p (3)", "Nodes")) == [1, 1]


def test_lists_and_settings_prune_shards(sessions):
    session = sessions[1]
    nodes = dict(ok(session, """SELECT node, min(i) FROM generate_series(1, 30) i, orochi.shards
                                WHERE table_name = 'orders'::regclass AND shard = get_shard_for_value('orders', i) GROUP BY 1"""))
    ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE p (int, int) AS SELECT id FROM orders WHERE tenant IN ($1, $2)")
    assert explained(session, f"EXECUTE p ({nodes['1']}, {nodes['3']})", "Nodes") == ["3"]
    assert explained(session, f"EXECUTE p ({nodes['2']}, NULL)", "Nodes") == ["2"]
    ok(session, f"SET app.tenant = {nodes['2']}; SET ROLE member")
    assert explained(session, "TABLE notes", "Nodes") == ["2"]


@pytest.mark.parametrize("query", [
    "SELECT count(*) FROM orders WHERE CASE WHEN current_setting('app.empty') = '' THEN true ELSE n = current_setting('app.empty')::int END",
    "SELECT count(*) FROM orders WHERE coalesce(id, (SELECT id FROM items)) > 3",
    "SELECT CASE WHEN 0 = 0 THEN 1 ELSE (SELECT count(*) FROM orders WHERE tenant = 1 / 0) END",
    "SELECT count(*) FROM orders WHERE (SELECT 0) = 0 OR id > 100 / (SELECT 0)",
    "SELECT sum(n + 1 / (SELECT 0)) FILTER (WHERE id < 0) FROM orders",
    "SELECT count(*) FROM orders WHERE pg_temp.same(n) = 1 AND local_n(n) > 0 AND state::int > 100",
    "SELECT first(state, id), last(p, id), count(*) FILTER (WHERE hashenum(state) = hashenum('paid'::state)) FROM orders",
    "SELECT k.id, last(o.id, k.id), cardinality(array_agg(o.id)) FROM kinds k LEFT JOIN orders o ON o.id = k.id * 20 GROUP BY 1 ORDER BY 1",
    "SELECT i.tenant, count(*) OVER (PARTITION BY i.tenant) FROM orders o LEFT JOIN items i ON i.tenant = o.tenant AND i.id = 1 ORDER BY 1",
    "SELECT to_json(s)::text FROM (SELECT o.id, i.id FROM orders o JOIN items i USING (tenant) WHERE tenant = 3) s ORDER BY 1",
    "SELECT count(*) FROM (SELECT id FROM orders WHERE tenant = 3 UNION ALL (SELECT id FROM orders WHERE tenant = 2 UNION ALL SELECT id FROM items)) u",
])
def test_what_must_stay_on_the_coordinator(sessions, query):
    for session in sessions[:2]:
        ok(session, "SET app.empty = ''; CREATE OR REPLACE FUNCTION pg_temp.same(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1; END'")
    compare(sessions[:2], query)


def test_values_arrive_unchecked(sessions):
    for session in sessions[:2]:
        ok(session, """BEGIN; ALTER TABLE orders ADD costs amount[] DEFAULT '[2:3]={1,2}', ADD pairs pair[] DEFAULT ARRAY[(1, 2)::pair, NULL],
            ADD source regclass;
            UPDATE orders SET source = 'items' WHERE id < 30""")
    compare(sessions[:2], "SELECT o.id, o.costs, o.pairs, i.cost FROM orders o LEFT JOIN items i USING (tenant, id) ORDER BY 1")
    compare(sessions[:2], "SELECT id, source FROM orders WHERE source = 'items'::regclass ORDER BY 1")
    for session in sessions[:2]:
        ok(session, "ALTER DOMAIN amount ADD CHECK (VALUE > 100) NOT VALID")
    compare(sessions[:2], "TABLE orders ORDER BY id")


def test_cached_plan_after_a_change_of_output_style(sessions):
    for session in sessions:
        ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE p (int) AS SELECT min(day)::text, concat(sum(n) / 7::float8) FROM orders"
           " WHERE tenant = $1")
    assert "concat" in explained(sessions[1], "EXECUTE p (3)", "Remote Statement")[0]
    for setting in ("datestyle = ISO", "extra_float_digits = -3", "datestyle = German"):
        for session in sessions:
            ok(session, f"SET {setting}")
        compare(sessions, "EXECUTE p (3)")


@pytest.mark.parametrize("query", [
    "SELECT count(*) FROM {} WHERE tenant = 3 AND n > 0", "SELECT (SELECT max(n) FROM {} WHERE tenant = 3)", "SELECT DISTINCT ON (tenant) n FROM {}",
    "WITH w AS MATERIALIZED (SELECT sum(n) OVER (PARTITION BY tenant) AS s FROM {}) SELECT max(s) FROM w",
    "SELECT 1 UNION ALL SELECT sum(n) OVER (PARTITION BY tenant) FROM {}",
    "SELECT count(*) FROM (SELECT n FROM {0} UNION ALL SELECT n FROM {0}) u JOIN kinds USING (n)",
])
def test_privileges_of_pushed_down_queries(sessions, query):
    ok(sessions[1], "GRANT SELECT (tenant) ON items TO stranger; GRANT SELECT ON kinds TO stranger")
    for session in sessions[1:]:
        ok(session, "SET ROLE stranger")
        assert [result(session, query.format(table)) for table in ("orders", "paid", "items")] == ["42501"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("role", ["postgres", "member", "auditor"])
@pytest.mark.parametrize("join", ["JOIN kinds k USING (n)", "LEFT JOIN kinds k ON k.n = u.id", "RIGHT JOIN kinds k USING (n)", "JOIN orders o USING (tenant)",
                                  "WHERE NOT EXISTS (SELECT FROM kinds k WHERE k.id = u.n)", "JOIN kinds k USING (label) WHERE u.tenant = 3", ", kinds"])
def test_joins_with_union_all(sessions, join, role):
    for session in sessions:
        ok(session, f"SET ROLE {role}")
    for second in ("notes", "other", "kinds", "audited"):
        for outputs in ("count(*)", "count(u.id), sum(u.cost)", "u.id"):
            compare(sessions, f"SELECT {outputs} FROM (TABLE orders UNION ALL TABLE {second}) u {join} ORDER BY 1")


def test_conditions_do_not_see_hidden_rows(sessions):
    for session in sessions:
        ok(session, "SET ROLE auditor")
    compare(sessions, "SELECT count(*) FROM notes WHERE 1 / (state IS NOT NULL OR n IS NOT NULL)::int = 1")
    for tenant in range(4):
        compare(sessions, f"SELECT count(*) FROM guarded WHERE tenant = {tenant} AND 10 / cost > 1")


def test_a_queue_of_one_tenant_locks_only_its_result(sessions):
    taken = []
    for session in sessions[1:]:
        taken += ok(session, "BEGIN; SELECT id FROM orders WHERE tenant = 3 ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED")
    assert taken == ok(sessions[0], "SELECT id FROM orders WHERE tenant = 3 ORDER BY id LIMIT 6")


@pytest.mark.parametrize("query", ["SELECT id FROM orders", "SELECT id FROM orders WHERE tenant = 3 GROUP BY id ORDER BY -id"])
def test_cursors_move_backward(sessions, query):
    for session in sessions[1:]:
        rows = ok(session, f"BEGIN; DECLARE c CURSOR FOR {query}; FETCH ALL c")
        assert [ok(session, f"FETCH {move} c") for move in ("BACKWARD ALL", "2", "LAST", "PRIOR")] == [rows[::-1], rows[:2], rows[-1:], rows[-2:-1]]


def test_partial_aggregation_with_workers(sessions):
    for session in sessions:
        ok(session, "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    query = "SELECT state, stddev(n), last(label, id) FROM orders WHERE id > -7 GROUP BY 1 ORDER BY 1"
    compare(sessions, query)
    assert "Gather" in str(ok(sessions[1], f"EXPLAIN {query}"))


@pytest.mark.parametrize("column", ["CASE WHEN stddev(n) IS NULL THEN NULL::numeric END", "CASE WHEN count(*) IS NULL THEN NULL::text END", "avg(n)",
                                    "CASE WHEN count(DISTINCT n) IS NULL THEN NULL::bigint END"])
def test_malformed_requests_for_states(sessions, column):
    assert result(sessions[1], f"SELECT {column} FROM kinds HAVING current_setting('partial aggregation') IS NULL") == "0A000"


@pytest.fixture(name="products", scope="module")
def trigram_table(sessions):
    if not ok(sessions[0], "SELECT FROM pg_available_extensions WHERE name = 'pg_trgm'"):
        pytest.skip("needs pg_trgm")
    for session in sessions[:2]:
        ok(session, """CREATE EXTENSION pg_trgm; CREATE TABLE products (id int, name text);
            INSERT INTO products SELECT i, CASE WHEN i <= 60 THEN left('umbrella stand', 1 + i % 14) || repeat(' x', i % 2) ELSE i::text END
                FROM generate_series(1, 18000) i""")
    ok(sessions[1], "SELECT create_distributed_table('products', 'id', 3)")
    for session in sessions[:2]:
        ok(session, "CREATE INDEX ON products USING gin (name gin_trgm_ops); ANALYZE products")


@pytest.mark.slow(unless="^%-")
@pytest.mark.parametrize("operator, setting", [("%", ""), ("<%", "word_"), ("%>", "word_"), ("<<%", "strict_word_"), ("%>>", "strict_word_")])
def test_trigram_operators_follow_the_session(sessions, products, operator, setting):
    query = f"SELECT id FROM products WHERE name {operator} 'umbrela' ORDER BY id"
    assert f"{operator}) 'umbrela'" in explained(sessions[1], query, "Remote Statement")[0]
    counts = set()
    for value in ("0.1", "0.72", "DEFAULT"):
        for session in sessions:
            ok(session, f"SET pg_trgm.{setting}similarity_threshold = {value}")
        compare(sessions, query)
        counts.add(len(ok(sessions[0], query)))
    assert len(counts) > 1


def test_trigram_search_uses_the_index(sessions, products):
    lines = ok(sessions[1], "EXPLAIN ANALYZE SELECT id FROM products WHERE name % 'umbrela'")
    assert sum("Bitmap Index Scan" in line for line, in lines) == 3


def test_trigram_threshold_of_one_server(sessions, products):
    """The coordinator's value applies, whether it is the default or configured, and with all its digits: some rows have a similarity of 0.7."""
    name, query = "pg_trgm.similarity_threshold", "SELECT id FROM products WHERE name % 'umbrela' ORDER BY id"
    delete = "DELETE FROM products WHERE name % 'umbrela' RETURNING id"
    for session in sessions:
        ok(session, query)
    try:
        ok(sessions[2], f"ALTER SYSTEM SET {name} = 0.7000001")
        ok(sessions[2], "SELECT pg_reload_conf()")
        process.wait_until(lambda: ok(sessions[2], f"SHOW {name}") == [("0.7",)], 60, "the setting is reloaded")
        for session, value in [(sessions[1], "0.3"), (sessions[2], "0.7000001"), (sessions[3], "0.3")]:
            expected = ok(sessions[0], f"SET {name} = {value}; {query}")
            assert ok(session, query) == expected
            assert sorted(ok(session, f"BEGIN; {delete}")) == sorted(expected)
            ok(session, "ROLLBACK")
        assert ok(sessions[0], f"SET {name} = 0.69; {query}") != ok(sessions[2], query)
    finally:
        ok(sessions[2], f"ALTER SYSTEM RESET {name}")
        ok(sessions[2], "SELECT pg_reload_conf()")


def test_random_reads(sessions):
    """Some statements run past the sixth execution, where PostgreSQL considers a generic plan. Others are forced to use one."""
    generator, counts = tenant_queries.TenantQueries(random.Random(settings.SEED)), Counter()
    while counts["statements"] < STATEMENTS:
        (query, is_ordered), pair = generator.query(), (sessions[0], generator.pick(*sessions[1:]))
        if is_ordered and "ROLLUP (1)" in query and sessions[0].server_version < 180000:
            # PostgreSQL itself drops a sort key that WHERE makes constant, although ROLLUP adds a NULL to it.
            query, is_ordered = query.rpartition(" ORDER BY 1")[0], False
        mode, executions = generator.pick(("auto", 1), ("auto", 1), ("auto", 1), ("force_generic_plan", 2), ("force_generic_plan", 2), ("auto", 8))
        setup = f"DEALLOCATE ALL; SET plan_cache_mode = {mode}; SET ROLE {generator.pick('NONE', 'NONE', 'member', 'auditor')};"
        setup += f" PREPARE p (int, int, state) AS {query}"
        for session in pair:
            ok(session, setup)
        for _ in range(executions):
            statement = f"SET app.tenant = {generator.pick(1, 2, 3, 4)}; EXECUTE p ({generator.arguments()})"
            expected, found = (result(session, statement, is_ordered) for session in pair)
            assert found == expected, f"OROCHI_SEED={settings.SEED}, node {sessions.index(pair[1])}:\n{setup};\n{statement}"
            counts.update(["statements", "errors" if isinstance(expected, str) else "with rows" if expected else "empty"])
    print(counts)
    assert counts["with rows"] > STATEMENTS / 2 and counts["errors"] < STATEMENTS / 20
