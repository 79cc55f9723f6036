"""A SELECT from any node of a cluster returns what it returns on one server that has all rows."""

import json
import random

import pytest

from harness import randomjoins, settings, shards
from harness.server import Server
from harness.session import ok, perform
from harness.shards import Nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs Orochi")

CONFIG = {**shards.CONFIG, "autovacuum": "off", "orochi.mover_enabled": "off", "shared_buffers": "32MB", "jit": "off"}
JOINS = settings.size(100, 5000)
#: The same statement for the whole tables in schema `w` and the distributed ones in schema `d`, which are first in the search path.
TABLES = """
    CREATE SCHEMA w; CREATE SCHEMA d;
    CREATE TYPE w.mood AS ENUM ('sad', 'happy');
    CREATE DOMAIN w.positive AS int CHECK (VALUE > 0);
    CREATE TABLE w.orders (gone int, id int PRIMARY KEY, customer int, price numeric(10,2), placed timestamptz, note text, mood w.mood,
                           tags text[], pieces w.positive, "Odd name" float8, total numeric GENERATED ALWAYS AS (price * 2) STORED);
    ALTER TABLE w.orders DROP COLUMN gone;
    INSERT INTO w.orders SELECT i, i % 37, i * 1.25, '2024-01-01 00:00+02'::timestamptz + i * interval '7 hours', nullif('note ' || i % 11, 'note 3'),
        CASE i % 3 WHEN 0 THEN 'sad' WHEN 1 THEN 'happy' END::w.mood, ARRAY['a', i::text, NULL], i, i / 7.0 FROM generate_series(1, 1000) i;
    CREATE TABLE w.customers (id int PRIMARY KEY, name text COLLATE "C", region int);
    INSERT INTO w.customers SELECT i, 'customer ' || i, i % 4 FROM generate_series(0, 36) i;
    CREATE TABLE public.regions (id int, label text);
    INSERT INTO public.regions VALUES (0, 'north'), (1, 'south'), (2, 'east');
"""
QUERIES = """
    SELECT count(*) FROM orders
    SELECT * FROM orders ORDER BY id
    SELECT o FROM orders o WHERE id < 30 ORDER BY id
    SELECT o.*, o IS NULL FROM orders o ORDER BY id LIMIT 5
    SELECT id, total, "Odd name", mood, tags[2] FROM orders WHERE note = 'note 4' AND customer > 5 ORDER BY id
    SELECT id FROM orders WHERE id = 77
    SELECT id FROM orders WHERE id IN (1, 2, 3, 500, NULL) ORDER BY id
    SELECT id FROM orders WHERE id = 1 AND id = 2
    SELECT count(*) FROM orders WHERE false
    SELECT count(*) FROM orders WHERE note IS NULL OR (mood = 'sad' AND NOT pieces < 10)
    SELECT count(*) FROM orders WHERE placed > '2024-03-01 12:00' AND placed::date < '2024-06-01'
    SELECT sum(price), avg("Odd name")::numeric(10,3), min(placed), max(note) FROM orders
    SELECT customer, count(*), sum(total) FROM orders GROUP BY customer ORDER BY customer
    SELECT c.name, count(*) FROM orders o JOIN customers c ON c.id = o.customer WHERE c.region = 2 GROUP BY c.name ORDER BY 1
    SELECT r.label, sum(o.price) FROM regions r LEFT JOIN customers c ON c.region = r.id JOIN orders o ON o.customer = c.id GROUP BY 1 ORDER BY 1
    SELECT a.id, b.id FROM orders a JOIN orders b ON a.id = b.id + 1 WHERE a.customer = 3 ORDER BY 1
    SELECT id, (SELECT name FROM customers c WHERE c.id = o.customer) FROM orders o WHERE o.id % 100 = 1 ORDER BY id
    SELECT c.id, (SELECT count(*) FROM orders o WHERE o.customer = c.id AND o.price > 100) FROM customers c ORDER BY 1
    SELECT id FROM customers c WHERE NOT EXISTS (SELECT FROM orders o WHERE o.customer = c.id AND o.id > 990) ORDER BY 1
    SELECT id FROM orders WHERE price > (SELECT avg(price) * 1.9 FROM orders) ORDER BY id
    SELECT c.id, l.id FROM customers c, LATERAL (SELECT id FROM orders o WHERE o.customer = c.id ORDER BY price DESC LIMIT 2) l ORDER BY 1, 2
    WITH big AS MATERIALIZED (SELECT * FROM orders WHERE id > 900) SELECT count(*), min(id) FROM big
    WITH RECURSIVE r AS (SELECT 1 AS i UNION ALL SELECT o.id FROM r JOIN orders o ON o.id = r.i * 2) SELECT * FROM r ORDER BY 1
    SELECT id, row_number() OVER (PARTITION BY customer ORDER BY id), sum(id) OVER (ORDER BY id) FROM orders ORDER BY id LIMIT 50
    SELECT id FROM orders WHERE id < 5 UNION ALL SELECT id FROM customers WHERE id < 5 ORDER BY 1
    SELECT count(*) FROM (SELECT 1 AS s, id FROM orders UNION ALL SELECT 2, id FROM customers) u WHERE s = 2
    SELECT sum(id) FROM (SELECT id FROM orders WHERE id = 5 UNION ALL SELECT id FROM customers WHERE id = 5) u
    SELECT count(*) FROM (SELECT id FROM orders EXCEPT SELECT id FROM customers) u
    SELECT id, note FROM orders WHERE customer < 20 ORDER BY note DESC, id LIMIT 7 OFFSET 3
    SELECT id FROM orders ORDER BY price % 10 NULLS FIRST, id DESC LIMIT 5
    SELECT id FROM orders ORDER BY mood, id LIMIT 5
    SELECT id, note FROM orders ORDER BY 1 + 1, 't'::bool, id DESC LIMIT 3
    SELECT c.id, (SELECT count(*) FROM (SELECT FROM orders WHERE customer > 30 LIMIT 11) l) FROM customers c ORDER BY name COLLATE "C" LIMIT (SELECT 3)
    SELECT customer FROM orders ORDER BY customer FETCH FIRST 2 ROWS WITH TIES
    SELECT DISTINCT customer FROM orders ORDER BY customer LIMIT 3
    SELECT count(*) FROM ONLY orders
    SELECT id FROM orders WHERE id > 990 + random() ORDER BY id FOR UPDATE
    SELECT count(*) FROM (SELECT random() AS r FROM orders) s WHERE r >= 0
    SELECT count(DISTINCT customer), string_agg(DISTINCT note, ',' ORDER BY note) FROM orders
    SELECT customer, region, count(*) FROM orders o JOIN customers c ON c.id = customer GROUP BY GROUPING SETS ((customer), (region), ()) ORDER BY 1, 2, 3
    SELECT * FROM customers NATURAL FULL JOIN regions ORDER BY 1, 2
"""


def lines(text):
    """One statement a line."""
    return [line.strip() for line in text.strip().splitlines()]


@pytest.fixture(name="nodes", scope="module")
def three_nodes(installation):
    """Three servers with the same tables, whole and distributed. The second has no shard of customers."""
    servers = [Server(installation, config=CONFIG, name=f"node{number}") for number in (1, 2, 3)]
    try:
        for server in servers:
            server.init().start()
            server.query("CREATE EXTENSION orochi")
        nodes = Nodes(servers)
        nodes.everywhere(TABLES)
        nodes.distribute("w.orders", "d.orders", "id")
        nodes.distribute("w.customers", "d.customers", "id", places=[1, 3, 3, 1], shards=4)
        yield nodes
        for server in servers:
            assert not server.disasters()
    finally:
        for server in servers:
            server.destroy()


@pytest.fixture(name="sessions", scope="module")
def sessions_on_all(nodes):
    """A session on each node."""
    made = [nodes.connect(number) for number in (1, 2, 3)]
    yield made
    for session in made:
        session.close()


def both(session, statement, before=()):
    """What a statement returns for the whole tables, and for the distributed ones."""
    results = []
    for schema in ("w", "d"):
        ok(session, f"SET search_path = {schema}, w, public")
        for other in before:
            ok(session, other)
        results.append(perform(session, statement))
    return results


@pytest.mark.parametrize("query", lines(QUERIES))
def test_same_rows(sessions, query):
    """Each form of SELECT, from every node."""
    for session in sessions:
        whole, distributed = both(session, query)
        assert whole.error is None, whole
        assert distributed.rows == whole.rows, distributed


def explained(session, query, options="COSTS OFF"):
    """A plan's lines."""
    return [line.strip() for line, in ok(session, f"EXPLAIN ({options}) {query}")]


def test_explain(sessions):
    """EXPLAIN names the other nodes and what they are asked."""
    ok(sessions[1], "SET search_path = d, w, public")
    lines_of_plan = explained(sessions[1], "SELECT id FROM orders WHERE note = 'note 4' AND price > 10 * random()")
    assert "Nodes: 1, 3" in lines_of_plan
    asked = next(line for line in lines_of_plan if line.startswith("Remote Statement"))
    assert asked.startswith("Remote Statement: SELECT id, price FROM d.orders AS orochi_part_"), asked
    assert asked.endswith("WHERE (note = 'note 4'::text)"), asked
    asked = next(line for line in explained(sessions[1], "SELECT id FROM orders ORDER BY price DESC LIMIT 10") if line.startswith("Remote Statement"))
    assert asked.endswith("ORDER BY (price) DESC NULLS FIRST LIMIT '10'::bigint"), asked


def test_refused(sessions):
    """What cannot be had of rows of other nodes is an error."""
    ok(sessions[0], "SET search_path = d, w, public")
    for query in ("SELECT ctid FROM orders", "SELECT id FROM orders WHERE tableoid = 1", "SELECT xmin FROM orders", "SELECT ctid FROM orders FOR UPDATE"):
        assert perform(sessions[0], query).error[0] == "0A000", query


def test_samples(sessions):
    """Each node takes a sample of its own rows."""
    for session in sessions:
        ok(session, "SET search_path = d, w, public")
        assert ok(session, "SELECT count(*) FROM orders TABLESAMPLE SYSTEM (100)") == [("1000",)]
        assert ok(session, "SELECT count(*) FROM orders TABLESAMPLE BERNOULLI (0) JOIN orders o USING (id)") == [("0",)]
        found = [ok(session, "SELECT id FROM orders TABLESAMPLE BERNOULLI (50) REPEATABLE (7) WHERE customer < 30 ORDER BY id") for _ in range(2)]
        assert found[0] == found[1] and 200 < len(found[0]) < 600


def test_other_map(nodes, sessions):
    """A node with another version of the map refuses to answer for its part, and does again when the asking node has the same."""
    query = "SELECT count(*) FROM d.orders"
    # Nodes keep its plan.
    ok(sessions[0], query)
    nodes.publish(only=[2, 3])
    assert perform(sessions[0], query).error[0] == "40001"
    nodes.publish()
    assert ok(sessions[0], query) == [("1000",)]


def test_other_map_for_one_shard(nodes):
    """So does one that has only been asked for single shards, which may have left it."""
    session = nodes.connect(1)
    ok(session, "SET plan_cache_mode = force_generic_plan; PREPARE same (int) AS UPDATE d.orders SET note = note WHERE id = $1")
    nodes.publish(only=[2, 3])
    try:
        errors = [perform(session, f"ROLLBACK; BEGIN; EXECUTE same ({key})").error for key in range(1, 20)]
        assert {error[0] for error in errors if error} == {"40001"}
    finally:
        session.close()
        nodes.publish()


@pytest.mark.slow
def test_other_ways(sessions):
    """Prepared statements, cursors, functions and transactions."""
    for session in sessions:
        found = []
        for schema in ("w", "d"):
            ok(session, f"SET search_path = {schema}, w, public")
            ok(session, "SET plan_cache_mode = force_generic_plan")
            ok(session, "PREPARE p (int, text) AS SELECT id, note FROM orders WHERE customer = $1 AND note > $2 ORDER BY id")
            rows = [ok(session, f"EXECUTE p ({customer}, '{note}')") for customer, note in ((1, "note 2"), (36, "note 5"), (1, ""))]
            ok(session, "DEALLOCATE p")
            ok(session, "RESET plan_cache_mode")
            ok(session, "BEGIN")
            ok(session, "DECLARE c SCROLL CURSOR FOR SELECT id FROM orders WHERE id % 7 = 1 ORDER BY customer, id")
            rows += [ok(session, f"FETCH {how} FROM c") for how in ("5", "BACKWARD 2", "ABSOLUTE 100", "LAST", "PRIOR")]
            ok(session, "COMMIT")
            ok(session, """CREATE OR REPLACE FUNCTION pg_temp.f(c int) RETURNS SETOF text LANGUAGE plpgsql AS $$
                DECLARE r record; BEGIN FOR r IN SELECT * FROM orders WHERE customer = c ORDER BY id LOOP
                RETURN NEXT r.id || (SELECT name FROM customers WHERE id = r.customer); END LOOP; END $$""")
            rows.append(ok(session, "SELECT f, (SELECT count(*) FROM pg_temp.f(id)) FROM customers, pg_temp.f(id) f WHERE id < 3 ORDER BY 1"))
            ok(session, "DISCARD PLANS")
            found.append(rows)
        assert found[0] == found[1]


def test_rights(nodes):
    """Privileges on columns and policies for rows hold on every node."""
    nodes.everywhere("CREATE ROLE clerk LOGIN", "GRANT USAGE ON SCHEMA d, w TO clerk", "CREATE VIEW d.prices AS SELECT sum(price) FROM d.orders",
                     "GRANT SELECT ON d.prices TO clerk")
    first = nodes.connect(1)
    for statement in ("GRANT SELECT (id, customer) ON d.orders TO clerk", "ALTER TABLE d.orders ENABLE ROW LEVEL SECURITY",
                      "CREATE POLICY own ON d.orders TO clerk USING (customer = length(current_user))"):
        ok(first, statement)
    for number in (1, 2, 3):
        with nodes.connect(number, user="clerk") as session:
            expected = [(str(i),) for i in range(1, 1001) if i % 37 == 5]
            assert ok(session, "SELECT id FROM d.orders ORDER BY id") == expected
            assert ok(session, "SELECT id FROM d.orders JOIN d.orders o USING (id) WHERE o.customer > 0 ORDER BY id") == expected
            assert ok(session, "SELECT * FROM d.prices") == [("625625.00",)]
            assert perform(session, "SELECT price FROM d.orders").error[0] == "42501"
    for statement in ("DROP POLICY own ON d.orders", "ALTER TABLE d.orders DISABLE ROW LEVEL SECURITY"):
        ok(first, statement)
    first.close()


def test_one_node_by_key(sessions, request):
    """A row is asked for only where it lies, and the plan is PostgreSQL's own if that is here."""
    request.addfinalizer(lambda: ok(sessions[0], "DISCARD ALL"))
    asked = []
    for session in sessions:
        ok(session, "SET search_path = d, w, public")
        plans = [explained(session, f"SELECT price FROM orders WHERE id = {key}") for key in range(1, 20)]
        asked.append([next((line[7:] for line in plan if line.startswith("Nodes: ")), None) for plan in plans])
        ok(session, "SET plan_cache_mode = force_generic_plan")
        ok(session, "PREPARE by_key (smallint) AS SELECT price FROM orders WHERE id = $1")
        generic = [explained(session, f"EXECUTE by_key ({key})") for key in range(1, 20)]
        asked.append([next((line[7:] for line in plan if line.startswith("Nodes:")), "") or None for plan in generic])
        assert [ok(session, f"EXECUTE by_key ({key})") for key in (1, 2, 3, 4)] == [[("1.25",)], [("2.50",)], [("3.75",)], [("5.00",)]]
        assert ok(session, "EXECUTE by_key (NULL)") == []
        if session.server_version >= 160000:
            assert explained(session, "SELECT price FROM orders WHERE id = $1", "GENERIC_PLAN")
        ok(session, "DISCARD ALL")
    for places in zip(*asked, strict=True):
        others = {place for place in places if place}
        assert len(others) == 1 and sum(place is None for place in places) == 2, places
        assert places[2 * int(others.pop()) - 2] is None


def test_locks(sessions):
    """Rows are locked on the nodes where they are, and only those that the result has."""
    for session in sessions:
        ok(session, "SET search_path = d, w, public")
    first, second, third = sessions
    ok(first, "BEGIN")
    assert ok(first, "SELECT id FROM orders WHERE id IN (1, 2, 3, 4, 5, 6) ORDER BY id FOR UPDATE") == [(str(i),) for i in range(1, 7)]
    ok(second, "BEGIN")
    assert ok(second, "SELECT id FROM orders WHERE id < 10 ORDER BY id FOR SHARE SKIP LOCKED") == [("7",), ("8",), ("9",)]
    for key in range(1, 7):
        assert perform(third, f"SELECT id FROM orders WHERE id = {key} FOR UPDATE NOWAIT").error[0] == "55P03"
    ok(second, "COMMIT")
    ok(first, "COMMIT")
    assert len(ok(third, "SELECT id FROM orders WHERE id < 10 FOR UPDATE NOWAIT")) == 9


def test_late_locks(sessions):
    """Of joins and with LIMIT, those rows are locked that the result has, and no others."""
    for session in sessions:
        ok(session, "SET search_path = d, w, public")
    queue = "SELECT id FROM orders WHERE customer < 30 ORDER BY price, id LIMIT 4 FOR UPDATE SKIP LOCKED"
    for session in sessions:
        ok(session, "BEGIN")
    taken = [ok(session, queue) for session in sessions]
    assert [[int(key) for key, in part] for part in taken] == [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12]]
    assert perform(sessions[0], "SELECT id FROM orders WHERE customer = 5 ORDER BY id LIMIT 1 FOR SHARE NOWAIT").error[0] == "55P03"
    for session in sessions:
        ok(session, "ROLLBACK")
    for position, session in enumerate(sessions):
        ok(session, "BEGIN")
        joined = "SELECT o.id, c.name FROM orders o JOIN customers c ON c.id = o.customer WHERE c.region = 2 AND o.id < 60 ORDER BY 1 FOR UPDATE OF o"
        found = ok(session, joined)
        assert [int(key) for key, _ in found] == [key for key in range(1, 60) if key % 37 % 4 == 2]
        other = sessions[position - 1]
        free = ok(other, "SELECT id FROM orders WHERE id < 60 ORDER BY id FOR UPDATE SKIP LOCKED")
        assert {key for key, in free} == {str(key) for key in range(1, 60)} - {key for key, _ in found}
        assert len(ok(other, "SELECT id FROM customers FOR UPDATE NOWAIT")) == 37
        ok(session, "COMMIT")
        assert ok(session, "SELECT count(*) FROM (SELECT id FROM orders LIMIT 17 FOR UPDATE) l") == [("17",)]
    plan = explained(sessions[0], "SELECT id FROM orders ORDER BY id LIMIT 3 FOR UPDATE")
    assert plan[1:4] == ["->  Custom Scan (ClusterRecheck)", "->  LockRows", "->  Custom Scan (ClusterLock)"]


def test_foreign_keys(nodes):
    """A row refers to one of another distributed table, which is on the same node."""
    places = [1 + shard % 3 for shard in range(8)]
    for number in (1, 2, 3):
        session = nodes.connect(number)
        ok(session, "CREATE TABLE d.items (order_id int REFERENCES d.orders, item int) PARTITION BY HASH (order_id)")
        # As create_distributed_table does.
        ok(session, "DROP TRIGGER orochi_waits ON d.items")
        for shard in (shard for shard, place in enumerate(places) if place == number):
            ok(session, f"CREATE TABLE d.items_{shard} PARTITION OF d.items FOR VALUES WITH (MODULUS 8, REMAINDER {shard})")
            here = f"satisfies_hash_partition('d.items'::regclass, 8, {shard}, i)"
            insert = f"INSERT INTO d.items_{shard} SELECT i, 1 FROM generate_series"
            for _ in range(7):
                ok(session, f"{insert}(1, 100) i WHERE {here}")
            missing = perform(session, f"{insert}(2000, 2100) i WHERE {here}")
            assert missing.error[0] == "23503", missing
        ok(session, "SECURITY LABEL FOR orochi_cluster ON TABLE d.items IS 'shards=8, group=d.orders:8'")
        session.close()
    with nodes.connect(2) as session:
        assert ok(session, "SELECT count(*), sum(order_id) FROM d.items") == [("700", "35350")]


@pytest.mark.slow
def test_random_joins(nodes):
    """Joins of distributed, reference and local tables, of which nodes execute what they can."""
    nodes.everywhere("CREATE SCHEMA j", "CREATE SCHEMA jd", *randomjoins.tables("j"))
    chances = random.Random(settings.SEED)
    holders = chances.choice([(1, 2, 3), (1, 2), (2, 3)])
    places = [chances.choice(holders) for _ in range(8)]
    for table, key in randomjoins.KEYS.items():
        if key:
            nodes.distribute(f"j.{table}", f"jd.{table}", key, places, group="joined:8")
    nodes.everywhere("SECURITY LABEL FOR orochi_cluster ON TABLE j.r IS 'reference'", "ANALYZE")
    # PostgreSQL's planner looks for joins in different ways.
    ways = [{}, {"geqo_threshold": "2"}, {"min_parallel_table_scan_size": "0", "parallel_setup_cost": "0", "parallel_tuple_cost": "0"}]
    # Asking costs nothing then, so rows are looked up one by one.
    ways.append({"seq_page_cost": "0", "random_page_cost": "0", "enable_hashjoin": "off", "enable_mergejoin": "off"})
    sessions = [nodes.connect(number, options={"statement_timeout": "60s", **way}) for number, way in zip((1, 2, 3, 2), ways, strict=True)]
    maker = randomjoins.Joins(chances)
    sent = 0
    for number in range(JOINS):
        session, query = sessions[number % len(sessions)], maker.statement()
        found = []
        for path in ("j", "jd, j"):
            ok(session, f"SET search_path = {path}")
            outcome = perform(session, query)
            assert outcome.error is None, f"OROCHI_SEED={settings.SEED}, query {number}:\n{query}\n{outcome}"
            found.append(sorted(outcome.rows, key=str))
        assert found[0] == found[1], f"OROCHI_SEED={settings.SEED}, query {number}:\n{query}\n{found[0][:20]}\n{found[1][:20]}"
        sent += any("Remote Statement" in line and (" JOIN " in line or "EXISTS" in line) for line in explained(session, query))
    for session in sessions:
        session.close()
    print(f"\n{sent} of {JOINS} sent a join")
    assert sent > JOINS / 5


GROUPS = """
    SELECT count(*), count(note), sum(id), sum(id::bigint), sum(id::smallint), sum(price), min(price), max(note) FROM orders
    SELECT avg(id), avg(id::bigint), avg(id::smallint), avg(price) FROM orders
    SELECT customer, count(*), sum(price), avg(price), min(placed), max(placed) FROM orders GROUP BY customer ORDER BY 1
    SELECT customer % 5 AS c, note, avg(id::bigint), sum(total) FROM orders WHERE price > 50 AND note IS NOT NULL GROUP BY 1, 2 ORDER BY 1, 2
    SELECT customer, sum(price) / count(*) FROM orders GROUP BY customer HAVING avg(price) > 620 AND count(*) FILTER (WHERE note = 'note 1') > 2 ORDER BY 2, 1
    SELECT avg("Odd name")::numeric(20,6), sum("Odd name")::numeric(20,6), sum("Odd name"::real) > 0 FROM orders
    SELECT sum(price), avg(price), avg(id::bigint), sum(id), count(*) FROM orders WHERE id > 5000
    SELECT customer, sum(price) FROM orders WHERE id > 5000 GROUP BY customer
    SELECT avg(-price / 1e20), sum(price * 1e30), avg(price * 0), sum(CASE WHEN id = 7 THEN 'NaN' ELSE price END) FROM orders
    SELECT sum(nullif(price, price)), avg(nullif(id, id)::bigint) FROM orders
    SELECT mood, count(*) FROM orders GROUP BY mood ORDER BY mood
    SELECT count(*), sum(price) FROM orders WHERE id = 77
    SELECT region, count(*), min(name) FROM customers GROUP BY region ORDER BY region
    SELECT date_trunc('month', placed AT TIME ZONE 'UTC') AS m, count(*) FROM orders GROUP BY m ORDER BY m
    SELECT customer, rank() OVER (ORDER BY sum(price)) FROM orders GROUP BY customer ORDER BY 2 LIMIT 5
    SELECT DISTINCT customer FROM orders ORDER BY 1 LIMIT 10
"""


@pytest.mark.parametrize("query", lines(GROUPS))
def test_groups(sessions, query):
    """Nodes aggregate their own rows."""
    for session in sessions:
        whole, distributed = both(session, query)
        assert whole.error is None, whole
        assert distributed.rows == whole.rows, distributed


def test_groups_are_made_there(sessions):
    """Other nodes send states, not rows."""
    ok(sessions[0], "SET search_path = d, w, public")
    plan = "\n".join(explained(sessions[0], "SELECT customer, avg(price) FROM orders WHERE id > 3 GROUP BY customer"))
    assert "Finalize HashAggregate" in plan and "Plan Here" in plan, plan
    assert "SELECT customer, count(price), sum(price) FROM d.orders" in plan and plan.count("GROUP BY 1") == 1, plan


def test_how_nodes_execute(nodes, sessions):
    """EXPLAIN ANALYZE has each node's own plan with what came of it, executed once; otherwise nodes are not asked for it."""
    statement = "SELECT count(*), max(price) FROM d.orders WHERE price > 1"
    lines = [line for (line,) in ok(sessions[0], f"EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF) {statement}")]
    begins = [number for number, line in enumerate(lines) if "Plan on Node" in line]
    assert [lines[number].strip() for number in begins] == ["Plan on Node 2:", "Plan on Node 3:"], lines
    for number in begins:
        assert "rows=1" in lines[number + 1] and "loops=1" in lines[number + 1], lines
    found = json.loads(ok(sessions[1], f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}")[0][0])
    assert "Buffers: shared" in str(found) and "Plan on Node 1" in str(found)
    assert "Plan on Node" not in str(ok(sessions[0], f"EXPLAIN {statement}"))
    by_key = [ok(session, "EXPLAIN (ANALYZE) SELECT * FROM d.orders WHERE id = 7") for session in sessions[:2]]
    assert str(by_key).count("Plan on Node") in (1, 2)
