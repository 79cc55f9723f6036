"""A columnstore index leaves PostgreSQL's plan alone, unless Orochi's is cheaper even if the estimates are wrong."""

import pytest

from harness import settings
from harness.columnstore_tables import await_older_snapshots, cover, reference
from harness.session import ok
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")

ROWS = 40_000
#: PostgreSQL expects 4,000 rows, and finds 20.
LOOKUP = "SELECT sum(total) FROM {} WHERE shop = (SELECT id FROM shops WHERE name = 'shop 9')"


@pytest.fixture(name="session")
def session_with_orders(server, database):
    """Shop 0 has half of the orders, and the last shops have 20 each. A fifth of the orders are open."""
    session = server.connect(database, options={"max_parallel_workers_per_gather": 0})
    ok(session, f"""CREATE TABLE shops WITH (autovacuum_enabled = off) AS SELECT g AS id, 'shop ' || g AS name FROM generate_series(0, 9) g;
        CREATE TABLE orders WITH (autovacuum_enabled = off) AS SELECT g AS id, nullif(g / 2, 0) AS parent,
            CASE WHEN g % 2 = 0 THEN 0 WHEN g % 2000 < 10 THEN 5 + g % 2000 / 2 ELSE 1 + g / 2 % 4 END AS shop,
            'user' || abs(hashint4(g)) % 600 || '@example.org' AS email, CASE WHEN g % 5 = 0 THEN 'open' ELSE 'paid' END AS status,
            g % 500 AS total, md5(g::text) AS note FROM generate_series(1, {ROWS}) g;
        ALTER TABLE shops ADD PRIMARY KEY (id); ALTER TABLE orders ADD PRIMARY KEY (id);
        CREATE INDEX ON orders (shop); CREATE INDEX ON orders (email); CREATE INDEX ON orders (status); ANALYZE shops, orders""")
    await_older_snapshots(session)
    ok(session, "CREATE INDEX ON orders USING columnstore (id, parent, shop, email, status, total)")
    cover(session, "orders")
    yield session
    session.close()


def is_native(session, query):
    """Whether the plan, with its costs, is that of PostgreSQL alone."""
    return ok(session, f"EXPLAIN {query}") == reference(session, f"EXPLAIN {query}")


def uses_index(session, query):
    is_used = any(node.get("Custom Plan Provider") == "ColumnstoreScan" for node in nodes(session, query))
    return is_used and sorted(ok(session, query)) == sorted(reference(session, query))


def test_lazy_plans_stay_and_reports_use_the_index(session):
    for query in (
        "SELECT count(*), sum(total) FROM orders WHERE email = 'user77@example.org'",
        "SELECT sum(total) FROM orders WHERE email IN ('user1@example.org', 'user2@example.org', 'user3@example.org')",
        "SELECT id FROM orders WHERE total % 50 = 7 ORDER BY id DESC LIMIT 20",
        "SELECT EXISTS (SELECT FROM orders WHERE total + 1 = 8)",
        "SELECT o.id, p.total FROM orders o JOIN orders p ON p.id = o.parent WHERE o.email = 'user77@example.org'",
        """WITH RECURSIVE up AS (SELECT id, parent FROM orders WHERE id = 39999 UNION ALL SELECT o.id, o.parent FROM orders o JOIN up ON o.id = up.parent)
            SELECT count(*) FROM up""",
        "SELECT id FROM (SELECT id, row_number() OVER (ORDER BY id DESC) AS place FROM orders WHERE total > 5) n WHERE place <= 20",
        "WITH page AS MATERIALIZED (SELECT id FROM orders WHERE total > 5 ORDER BY id) SELECT * FROM page LIMIT 20",
    ):
        assert is_native(session, query), query
    for query in (
        "SELECT shop, sum(total) FROM orders GROUP BY shop",
        "SELECT sum(total) FROM orders WHERE shop = 0",
        "SELECT sum(total) FROM orders WHERE status = 'open'",
        "SELECT name, sum(total) FROM shops s JOIN orders o ON o.shop = s.id GROUP BY name",
    ):
        assert uses_index(session, query), query


def test_index_entries_are_counted_when_statistics_are_outdated(session):
    queries = [f"SELECT sum(total) FROM orders WHERE {condition}"
               for condition in ("status = 'open'", "status = ANY ('{open,void}')", "status = lower(current_setting('application_name') || 'OPEN')")]
    ok(session, "SET application_name = ''")
    assert all(uses_index(session, query) for query in queries)
    ok(session, "UPDATE orders SET status = 'paid' WHERE status = 'open' AND id > 100")
    await_older_snapshots(session)
    cover(session, "orders")
    for query in queries:
        assert is_native(session, query), query


@pytest.mark.slow
def test_unknown_values_are_taken_for_rare_ones(session):
    assert is_native(session, LOOKUP.format("orders"))
    ok(session, "PREPARE total (int) AS SELECT sum(total) FROM orders WHERE shop = $1; SET plan_cache_mode = force_generic_plan")
    assert not uses_index(session, "EXECUTE total (9)")
    ok(session, "RESET plan_cache_mode")
    for _ in range(7):
        assert uses_index(session, "EXECUTE total (0)")
    assert not uses_index(session, "EXECUTE total (9)")


@pytest.mark.slow
def test_first_statement_of_a_session_and_new_indexes(server, database, session):
    lookup = "SELECT o.id, p.total FROM orders o JOIN orders p ON p.id = o.parent WHERE o.shop = 9"
    other = server.connect(database, options={"max_parallel_workers_per_gather": 0})
    assert is_native(other, lookup)
    ok(session, "CREATE TABLE later AS SELECT g AS id, g % 10 AS shop FROM generate_series(1, 20000) g")
    assert is_native(other, "SELECT shop, count(*) FROM later GROUP BY shop")
    await_older_snapshots(session)
    ok(session, "CREATE INDEX ON later USING columnstore (shop)")
    cover(session, "later")
    assert uses_index(other, "SELECT shop, count(*) FROM later GROUP BY shop")
    other.close()


@pytest.mark.slow
@pytest.mark.parametrize("tables", [
    "CREATE TABLE family (LIKE orders) PARTITION BY RANGE (id); ALTER TABLE family ATTACH PARTITION orders DEFAULT",
    "CREATE TABLE family (LIKE orders); ALTER TABLE orders INHERIT family",
], ids=["partition", "child"])
def test_index_of_a_member(server, database, session, tables):
    ok(session, f"{tables}; ANALYZE family")
    other = server.connect(database, options={"max_parallel_workers_per_gather": 0})
    assert is_native(other, LOOKUP.format("family"))
    assert uses_index(other, "SELECT shop, sum(total) FROM family GROUP BY shop")
    other.close()


@pytest.mark.slow
def test_local_table_beside_a_distributed_one(session):
    ok(session, "CREATE TABLE visits (id int); SELECT orochi.create_distributed_table('visits', 'id', 2)")
    assert is_native(session, LOOKUP.format("orders"))
    assert uses_index(session, "SELECT shop, sum(total) FROM orders GROUP BY shop")


@pytest.mark.slow
def test_counting_entries_takes_no_predicate_lock(session):
    ok(session, "BEGIN ISOLATION LEVEL SERIALIZABLE; EXPLAIN SELECT sum(total) FROM orders WHERE status = 'open'")
    assert ok(session, "SELECT count(*) FROM pg_locks WHERE mode = 'SIReadLock' AND pid = pg_backend_pid()") == [("0",)]


@pytest.mark.slow
def test_policies_of_plain_partitioned_tables_are_not_rewritten(session):
    ok(session, """CREATE TABLE notes (id int, shop int) PARTITION BY RANGE (id); CREATE TABLE notes_all PARTITION OF notes DEFAULT;
        INSERT INTO notes SELECT g, g % 20 FROM generate_series(1, 5000) g; ANALYZE notes; ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
        CREATE POLICY visible ON notes USING (EXISTS (SELECT FROM shops WHERE shops.id = notes.shop)); SET ROLE pg_read_all_data""")
    # PostgreSQL costs the policy as a scan of shops for each row. A policy that is hashed early costs far less.
    assert planned_cost(session, "SELECT count(*) FROM notes") > 5000


def planned_cost(session, query):
    return float(ok(session, f"EXPLAIN {query}")[0][0].split("..")[1].split()[0])
