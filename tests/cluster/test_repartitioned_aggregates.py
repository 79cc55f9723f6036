"""Repartitioned GROUP BY, SELECT DISTINCT and DISTINCT aggregates return the same rows as plain tables."""

import random
import re

import pytest
from test_exchange import compare, exchanges, plan

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TABLES = """
    CREATE TABLE visits (id int PRIMARY KEY, visitor bigint, page varchar(9), site int, price numeric, at timestamptz, tier public.visit_tier);
    CREATE TABLE clicks (LIKE visits) USING columnar; CREATE TABLE sites (id int PRIMARY KEY, name text COLLATE "C");
    INSERT INTO visits SELECT i, CASE WHEN i % 97 > 0 THEN i * 7 % 11000 END, 'p' || nullif(i % 13000, 9), nullif(i % 20, 3),
        round(i % 9001 / 4.0, 2 + i % 3), to_timestamp(i * 60), (enum_range(NULL::public.visit_tier))[i % 3] FROM generate_series(1, 24000) i;
    INSERT INTO clicks TABLE visits; INSERT INTO sites SELECT i, 'site ' || i % 7 FROM generate_series(1, 15) i"""
GROUPS = "SELECT visitor, count(*) n, sum(site) s FROM visits GROUP BY 1"
TOP = f"{GROUPS} ORDER BY 3 DESC, 1 LIMIT 9"
HISTOGRAM = f"SELECT n, count(*), avg(s) FROM ({GROUPS}) g GROUP BY 1"
UNIQUE = "SELECT site, count(DISTINCT visitor), count(visitor), avg(price) FROM visits GROUP BY 1 HAVING count(DISTINCT visitor) > 5 ORDER BY 2, 1"

#: Queries that leave the coordinator few rows, and the initials of their exchanges.
REDUCED = {
    TOP: "R",
    HISTOGRAM: "R",
    UNIQUE: "R",
    "SELECT count(*), max(tier) FROM (SELECT DISTINCT page, tier FROM visits) d": "R",
    TOP.replace("visits", "clicks"): "R",
    f"{GROUPS} HAVING count(*) > 3": "R",
    "SELECT count(DISTINCT visitor) FROM clicks": "R",
    "SELECT count(DISTINCT price) FROM visits": "R",
    "SELECT count(DISTINCT upper(page)), min(page) FROM visits": "R",
    "SELECT sum(DISTINCT visitor), avg(DISTINCT visitor), count(DISTINCT visitor) FILTER (WHERE site > 9), count(*) FROM visits": "R",
    "SELECT count(DISTINCT visitor), sum(DISTINCT visitor) FROM visits WHERE id - id <> 0": "R",
    "SELECT tier, count(DISTINCT page) FROM visits GROUP BY 1": "R",
    "SELECT site, count(DISTINCT id), avg(DISTINCT id) FROM visits GROUP BY 1": "",
    "SELECT site, count(DISTINCT page), count(DISTINCT visitor), percentile_cont(0.5) WITHIN GROUP (ORDER BY id) FROM visits GROUP BY 1": "R",
    "SELECT count(*) FROM (SELECT DISTINCT visitor, page FROM visits) d": "R",
    "SELECT count(*) FROM (SELECT DISTINCT id, site FROM visits) d": "",
    "SELECT max(n) FROM (SELECT sum(id) + max(site) + count(page) n FROM visits GROUP BY visitor) g": "R",
    "SELECT max(n) FROM (SELECT count(*) n FROM visits GROUP BY id) g": "",
    "SELECT visitor, sum(100 / site) FILTER (WHERE site <> 0) FROM visits GROUP BY 1 ORDER BY 2, 1 LIMIT 9": "R",
    "SELECT visitor + 1, sum(visitor + 1) FROM visits GROUP BY visitor HAVING visitor + 1 < sum(visitor + 1) ORDER BY 1 LIMIT 9": "R",
    "SELECT array_agg(id ORDER BY at DESC), visitor FROM visits GROUP BY 2 ORDER BY count(*) DESC, visitor LIMIT 4": "R",
    "SELECT page, max(name) FROM visits LEFT JOIN sites s ON s.id = site GROUP BY 1 ORDER BY 2, 1 LIMIT 9": "RB",
    "SELECT count(DISTINCT c.visitor) FROM visits v LEFT JOIN clicks c ON c.id = v.id AND c.site > 2": "R",
    "SELECT site, count(*) FROM visits GROUP BY 1": "",
    "SELECT date_trunc('day', at), count(*) FROM visits GROUP BY 1 ORDER BY 1 LIMIT 3": "",
    "SELECT count(DISTINCT site) FROM visits": "",
}
OTHERS = [
    GROUPS,
    "SELECT DISTINCT page, tier FROM visits ORDER BY 2, 1 DESC LIMIT 5 OFFSET 4000",
    "SELECT DISTINCT 1, visitor, visitor, now() > at FROM visits",
    "SELECT DISTINCT count(*) FROM visits GROUP BY visitor ORDER BY 1 LIMIT 3",
    "SELECT DISTINCT ON (visitor) visitor, id FROM visits ORDER BY 1, 2 LIMIT 9",
    "SELECT DISTINCT site, count(*) OVER () FROM visits",
    "SELECT count(DISTINCT visitor), count(DISTINCT page), count(DISTINCT id) FROM visits",
    "SELECT count(DISTINCT visitor), stddev(site) FROM visits",
    "SELECT md5(string_agg(DISTINCT page, ',')) FROM visits",
    "SELECT count(DISTINCT (visitor, tier)) FROM visits",
    "SELECT tier, count(DISTINCT page), count(DISTINCT visitor) FROM visits GROUP BY 1",
    "SELECT site, count(DISTINCT visitor) FROM visits GROUP BY ROLLUP (1)",
    "SELECT site, count(DISTINCT visitor), rank() OVER (ORDER BY count(DISTINCT visitor)) FROM visits GROUP BY 1",
    "SELECT s.id, name, count(DISTINCT visitor) FROM visits JOIN sites s ON s.id = site GROUP BY 1",
    "SELECT count(*) FROM visits v JOIN (SELECT DISTINCT site, id FROM clicks) c USING (id)",
    f"SELECT md5(array_agg(visitor)::text) FROM ({GROUPS} ORDER BY 1) g",
    f"SELECT count(*), sum(n) FROM ({TOP}) g",
    f"SELECT count(DISTINCT visitor + s), count(g) FROM ({GROUPS}) g",
    f"SELECT count(DISTINCT visitor + s) FROM ({GROUPS}) g",
    f"SELECT sum(count) FROM ({HISTOGRAM}) h",
    f"SELECT stddev(n) FROM ({GROUPS}) g WHERE visitor > (SELECT min(id) FROM sites)",
    "SELECT 1 FROM visits HAVING count(DISTINCT visitor) > (SELECT max(id) FROM sites WHERE id < count(DISTINCT visitor))",
    "SELECT n, (SELECT count(DISTINCT id) + n FROM visits WHERE site <> n HAVING count(DISTINCT id) > n) FROM generate_series(2, 4) n",
    "SELECT site, count(DISTINCT visitor) FROM visits WHERE site = 4 GROUP BY 1",
    "SELECT count(*) FROM (SELECT visitor FROM visits UNION SELECT DISTINCT visitor + 9 FROM clicks) u",
    f"SELECT count(*), sum(n) FROM clicks JOIN ({GROUPS}) g ON id = g.visitor",
    f"SELECT count(*) FROM ({GROUPS} HAVING count(*) > (SELECT min(id) + 1 FROM sites)) g",
    f"SELECT count(*) FROM ({GROUPS}) g WHERE n > (SELECT min(id) + 1 FROM sites)",
    f"{GROUPS} ORDER BY 2 DESC FETCH FIRST 2 ROWS WITH TIES",
    f"{HISTOGRAM} UNION ALL {HISTOGRAM}",
    "SELECT n, (SELECT count(DISTINCT visitor) FROM visits WHERE site <> n) FROM generate_series(1, 2) n",
    f"SELECT i, (SELECT sum(count) FROM ({HISTOGRAM} OFFSET 0) h WHERE n > i) FROM generate_series(1, 3) i",
]


@pytest.fixture(name="sessions", scope="module")
def create_tables(running_cluster):
    opened = [running_cluster.connect(node, options={"search_path": f"{schema},public,orochi"}) for node, schema in [(2, "whole"), (1, "sharded")]]
    ok(opened[0], """CREATE TYPE public.visit_tier AS ENUM ('free', 'paid'); CREATE ROLE visit_reader;
        CREATE SCHEMA whole; CREATE SCHEMA sharded; GRANT USAGE ON SCHEMA whole, sharded TO PUBLIC""")
    for session in opened:
        ok(session, TABLES)
    ok(opened[1], "SELECT create_distributed_table('visits', 'id', 6), create_distributed_table('clicks', 'id', 6), create_distributed_table('sites', 'id', 3)")
    for session in opened:
        ok(session, "ANALYZE visits, clicks, sites")
    yield opened
    for session in opened:
        ok(session, "DROP TABLE visits, clicks, sites CASCADE")
    ok(opened[0], "DROP SCHEMA whole, sharded CASCADE; DROP TYPE public.visit_tier; DROP ROLE visit_reader")
    for session in opened:
        session.close()


@pytest.fixture(name="pair")
def session_pair(cluster, sessions):
    """A session with the plain tables, and one with the distributed tables."""
    yield sessions
    for session in sessions:
        ok(session, "ROLLBACK")
        ok(session, "CLOSE ALL; RESET ALL; RESET ROLE; DEALLOCATE ALL")


@pytest.mark.slow(keep=4)
@pytest.mark.parametrize("query", REDUCED)
def test_coordinator_gets_few_rows(pair, query):
    if "clicks" in query:
        # At this size, fetching a columnar table in batches costs less than starting an exchange.
        ok(pair[1], "SET seq_page_cost = 0")
    compare(pair, query)
    text = plan(pair[1], query, "ANALYZE, VERBOSE, COSTS OFF, TIMING OFF")
    assert exchanges(pair[1], query) == REDUCED[query], text
    assert max(map(int, re.findall(r"DistributedScan.*actual rows=(\d+)", text))) < 100, text


@pytest.mark.slow
@pytest.mark.parametrize("query", OTHERS)
def test_same_rows(pair, query):
    # Without a fixed cost, exchanges pay for all sizes.
    compare(pair, "SET seq_page_cost = 0", query)


@pytest.mark.slow
def test_random_aggregations(pair):
    generator, used = random.Random(settings.SEED), 0
    choice, values = generator.choice, ["v.id", "visitor", "page", "site", "tier", "visitor % 900", "page || site", "at::date", "site > 5", "site::float4"]
    calls = ["count(*)", "sum(price)", "avg(site)", "max(page)", "count({})", "count(DISTINCT {})", "count(DISTINCT {}) FILTER (WHERE site < 9)",
             "avg(DISTINCT visitor)", "variance(site)", "mode() WITHIN GROUP (ORDER BY {})"]
    ok(pair[1], "SET seq_page_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    for _ in range(settings.size(80, 2000)):
        keys = generator.sample(values, choice([0, 1, 1, 2]))
        outputs = keys + [choice(calls).format(choice(values)) for _ in range(choice([0, 1, 2]) + (not keys))]
        generator.shuffle(outputs)
        join = choice(["", "", "JOIN sites s ON s.id = site", "RIGHT JOIN sites s ON s.id = site", "JOIN (SELECT id FROM clicks) c USING (id)"])
        query = f"{', '.join(outputs)} FROM {choice(['visits', 'clicks'])} v {join} WHERE {choice(['site < 2', 'visitor < 2000 OR visitor IS NULL'])}"
        groups = f"SELECT {query} GROUP BY {', '.join(keys) or '()'} {choice(['', 'HAVING count(*) > 1'])}"
        query = f"SELECT DISTINCT {query}" if len(outputs) == len(keys) else groups
        order = ", ".join(map(str, range(len(outputs), 0, -1)))
        query = choice([query, f"{query} ORDER BY {order} LIMIT 7", f"SELECT count(*), count({choice(['', 'DISTINCT'])} a) FROM ({query}) q (a)"])
        ok(pair[1], f"SET parallel_setup_cost = {choice([0, 1000, 1000])}")
        compare(pair, query)
        used += "R" in exchanges(pair[1], query)
    assert used >= 10


@pytest.mark.slow
def test_nondeterministic_collation(pair):
    if not ok(pair[0], "SELECT FROM pg_collation WHERE collname = 'und-x-icu'"):
        pytest.skip("needs ICU")
    compare(pair, "CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)", "BEGIN",
            "ALTER TABLE visits ALTER page TYPE text COLLATE folded", "UPDATE visits SET page = upper(page) WHERE id < 999", "ANALYZE visits")
    for query, expected in [("SELECT count(DISTINCT page) FROM visits", ""), ("SELECT count(*) FROM (SELECT DISTINCT page, site FROM visits) d", "R")]:
        compare(pair, query)
        assert exchanges(pair[1], query) == expected


@pytest.mark.slow
def test_expression_with_statistics(pair):
    query = "SELECT upper(page), count(*) FROM visits GROUP BY 1 ORDER BY 2, 1 LIMIT 5"
    compare(pair, "BEGIN", "CREATE STATISTICS upper_pages ON (upper(page)) FROM visits", "ANALYZE visits", query)
    assert exchanges(pair[1], query) == "R"
    ok(pair[1], "SET orochi.enable_exchange = off")
    assert not exchanges(pair[1], query)


@pytest.mark.slow
@pytest.mark.parametrize("query", [
    "SELECT visitor, site % $1, sum(id + $2) FROM visits WHERE site <> $2 GROUP BY 1, 2 HAVING count(*) < $1 ORDER BY 3, 1, 2 LIMIT $2",
    "SELECT sum(n + $1) FROM (SELECT sum(id * $2) n FROM visits WHERE site <> $1 GROUP BY visitor HAVING max(site) > $2) g",
    "SELECT count(DISTINCT visitor / $1) + $2 FROM visits"])
def test_cached_plans(pair, query):
    compare(pair, f"SET plan_cache_mode = force_generic_plan; PREPARE q (int, int) AS {query}", "EXECUTE q (2, 3)", "EXECUTE q (NULL, 2)", "EXECUTE q (5, 6)")
    assert exchanges(pair[1], "EXECUTE q (1, 2)") == "R"


@pytest.mark.slow
@pytest.mark.parametrize("query", [TOP, UNIQUE, f"{HISTOGRAM} ORDER BY 1"])
def test_cursors_and_own_writes(pair, query):
    compare(pair, "BEGIN; SET LOCAL work_mem = 64", "UPDATE visits SET visitor = 1 WHERE id < 99", f"DECLARE c SCROLL CURSOR FOR {query}",
            "DELETE FROM visits WHERE id < 900", "SAVEPOINT s", "FETCH 2 FROM c")
    compare(pair, "SELECT count(DISTINCT visitor / (id - 20000)) FROM visits", error="22012")
    compare(pair, "ROLLBACK TO s", "FETCH 9 FROM c", "FETCH BACKWARD 3 FROM c", query, f"INSERT INTO clicks (id) SELECT b FROM ({query}) q (a, b) RETURNING id")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("query", [HISTOGRAM, UNIQUE, HISTOGRAM.replace("visitor", "id")])
def test_privileges_and_policies(pair, query):
    through_view = query.replace("visits", "all_visits")
    compare(pair, "BEGIN", "CREATE VIEW all_visits AS TABLE visits", "ALTER TABLE visits ENABLE ROW LEVEL SECURITY",
            "CREATE POLICY most ON visits USING (site > 1)", "SAVEPOINT s")
    for denied in (query, through_view):
        compare(pair, f"SET ROLE visit_reader; {denied}", error="42501")
        compare(pair, "ROLLBACK TO s")
    compare(pair, "GRANT SELECT ON all_visits TO visit_reader", "SET ROLE visit_reader", through_view, "RESET ROLE",
            "GRANT SELECT ON visits TO visit_reader", "SET ROLE visit_reader", query)
    assert exchanges(pair[1], query) == exchanges(pair[1], through_view) == REDUCED.get(query, "")
