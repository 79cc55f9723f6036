"""Rows that travel between nodes in batches, and aggregates in two stages, give the results of plain tables."""

import os
import random

import pytest
from test_exchange import compare, exchanges, plan

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: An expression of `i` for each type. Every column also has NULLs.
VALUES = {
    "bool": "i % 3 = 0",
    "smallint": "i % 7000 - 3500",
    "bigint": "(i - 6000) * 1000000000000",
    "float4": "(ARRAY['NaN', '-Infinity', '-0', (i / 8.0)::text])[least(i % 50 + 1, 4)]",
    "float8": "(i - 6000) / 1024.0",
    "numeric": "(ARRAY['NaN', 'Infinity', '1e40', '-1e-30', round(i / 7.0, i % 4)::text])[least(i % 3000 + 1, 5)]",
    "date": "date '2000-01-01' + (i - 6000)",
    "timestamptz": "to_timestamp(i * 1000.001)",
    "interval": "make_interval(months => i % 5, secs => -i)",
    "uuid": "md5(i::text)",
    "text": "repeat('é', i % 130) || CASE WHEN i % 4000 = 1 THEN repeat(md5(i::text), 9000) ELSE '' END",
    "char(5)": "i % 100",
    "varchar(9)": "'v' || i % 100",
    "bytea": "int4send(i)",
    "jsonb": "jsonb_build_object('a', i, 'b', ARRAY[i % 3])",
    "inet": "inet '10.0.0.0' + i",
    "int[]": "ARRAY[i, NULL]",
    "name": "'n' || i",
    "public.batch_size": "(enum_range(NULL::public.batch_size))[i % 3]",
    "public.batch_code": "'c' || i",
}
COLUMNS = {kind: f"c{number}" for number, kind in enumerate(VALUES)}
TABLES = f"""
    CREATE TABLE samples (id int, {", ".join(f"{name} {kind}" for kind, name in COLUMNS.items())}) USING columnar;
    INSERT INTO samples SELECT i, {", ".join(f"CASE WHEN i % 11 > 0 THEN ({value})::{kind} END" for kind, value in VALUES.items())}
        FROM generate_series(1, 12000) i;
    CREATE TABLE sales (id int, buyer bigint, units smallint, price numeric, weight float8, ratio float4, note text COLLATE "C", shop int)
        USING columnar;
    INSERT INTO sales SELECT i, CASE WHEN i % 97 > 0 THEN i * 7 % 6000 END, nullif(i % 20, 3), nullif(round(i % 9001 / 4.0, 2 + i % 3), 5),
        CASE WHEN i % 6000 = 1 THEN 5e-324::float8 * (i / 30000) ELSE i / 4.0 END, i % 64 / 4.0, 'n' || i % 8000, nullif(i % 900, 7)
        FROM generate_series(1, 36000) i;
    CREATE TABLE buyers (id bigint PRIMARY KEY, name text, region int) USING columnar;
    INSERT INTO buyers SELECT i, 'buyer ' || i, i % 9 FROM generate_series(1, 9000) i"""
AGGREGATES = [
    "count(*)", "count(units)", "sum(units)", "sum(id)", "sum(buyer)", "sum(price)", "sum(weight)", "sum(ratio)", "avg(units)", "avg(id)",
    "avg(buyer * 1000000000000000)", "avg(price)", "avg(weight)", "avg(ratio)", "min(note)", "max(ARRAY[id])", "bool_and(units > 1)", "bit_or(id)",
    "count(*) FILTER (WHERE units > 18)", "avg(100 / units) FILTER (WHERE units > 18)", "avg(weight) FILTER (WHERE false)",
    "sum(make_interval(secs => id))", "count(DISTINCT id)", "avg(DISTINCT id)"]
GROUPS = "SELECT buyer, count(*) n, avg(price) a FROM sales GROUP BY 1"
#: The coordinator receives batches for these.
BATCHED = [
    f"SELECT buyer, {', '.join(AGGREGATES)} FROM sales GROUP BY 1",
    "SELECT n, count(*) FROM (SELECT b.id, count(s.id) n FROM buyers b LEFT JOIN sales s ON buyer = b.id AND units > 4 GROUP BY 1) g GROUP BY 1",
    "SELECT region, count(*) FROM buyers b WHERE NOT EXISTS (SELECT FROM sales WHERE buyer = b.id) GROUP BY 1",
    "SELECT b.id, name, sum(price) FROM buyers b JOIN sales ON buyer = b.id GROUP BY 1",
    "SELECT id, sum(price), max(note) FROM sales GROUP BY 1",
    "SELECT buyer % 5000, sum(buyer) + count(*), random() < 2 FROM sales GROUP BY buyer HAVING avg(units) > (SELECT min(region) + 9 FROM buyers)",
    "SELECT note, sum(id), rank() OVER (ORDER BY sum(id)) FROM sales GROUP BY 1",
    "SELECT s.id, b.id FROM sales s FULL JOIN buyers b ON buyer = b.id",
    "SELECT buyer, 1, count(*), count(*) FROM sales GROUP BY 1, 2",
    f"SELECT i, (SELECT count(*) FROM ({GROUPS} OFFSET 0) g WHERE n > i) FROM generate_series(4, 6) i",
    "SELECT i, (SELECT max(n) FROM (SELECT count(*) n FROM sales WHERE units <> i GROUP BY buyer) g) FROM generate_series(4, 6) i",
]
#: Nodes exchange batches for these.
EXCHANGED = [
    f"SELECT shop, {', '.join(AGGREGATES)} FROM sales GROUP BY 1 ORDER BY 2, 1 LIMIT 40",
    "SELECT shop FROM sales GROUP BY 1 HAVING avg(price) > 1000 ORDER BY avg(weight), min(note), 1 LIMIT 5",
    "SELECT n, count(*) FROM (SELECT b.id, count(s.id) n FROM buyers b LEFT JOIN sales s ON buyer = b.id AND units > 4 GROUP BY 1) g GROUP BY 1",
    "SELECT buyer, percentile_disc(0.5) WITHIN GROUP (ORDER BY price) FROM sales GROUP BY 1 ORDER BY 2, 1 LIMIT 5",
    "SELECT count(*), max(a.note), sum(b.price) FROM sales a JOIN sales b ON a.buyer = b.id",
]
#: Makes the relay of an exchange cheap, and rows on the coordinator expensive.
PREFER_EXCHANGES = "SET seq_page_cost = 0; SET cpu_operator_cost = 0.0001"
PARALLEL = "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0"


@pytest.fixture(name="sessions", scope="module")
def create_tables(running_cluster):
    opened = [running_cluster.connect(node, options={"search_path": f"{schema},public,orochi"}) for node, schema in [(2, "as_rows"), (1, "as_batches")]]
    ok(opened[0], """CREATE TYPE public.batch_size AS ENUM ('small', 'large'); CREATE DOMAIN public.batch_code AS text CHECK (VALUE LIKE 'c%');
        CREATE ROLE batch_reader; CREATE SCHEMA as_rows; CREATE SCHEMA as_batches; GRANT USAGE ON SCHEMA as_rows, as_batches TO PUBLIC""")
    ok(opened[0], TABLES.replace(" USING columnar", ""))
    ok(opened[1], TABLES)
    ok(opened[1], "SELECT create_distributed_table('samples', 'id', 3), create_distributed_table('sales', 'id', 3), create_reference_table('buyers')")
    for session in opened:
        ok(session, "ANALYZE samples, sales, buyers")
    yield opened
    for session in opened:
        ok(session, "DROP TABLE samples, sales, buyers CASCADE")
    ok(opened[0], "DROP SCHEMA as_rows, as_batches CASCADE; DROP TYPE public.batch_size, public.batch_code; DROP ROLE batch_reader")
    for session in opened:
        session.close()


@pytest.fixture(name="pair")
def session_pair(cluster, sessions):
    """A session with heaps on one node, and one with the distributed columnar tables."""
    yield sessions
    for session in sessions:
        ok(session, "ROLLBACK")
        ok(session, "CLOSE ALL; RESET ALL; RESET ROLE; DEALLOCATE ALL")


def compare_batched(pair, query):
    ok(pair[1], "SET orochi.enable_exchange = off")
    compare(pair, query)
    text = plan(pair[1], query, "ANALYZE, VERBOSE")
    assert "DecodeBatches" in text and "EncodeBatches" in text, text
    return text


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("query", BATCHED)
def test_coordinator_gets_batches(pair, query):
    assert "Finalize" not in compare_batched(pair, query)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("query", EXCHANGED)
def test_nodes_exchange_batches(pair, query):
    ok(pair[1], PREFER_EXCHANGES)
    compare(pair, query)
    text = plan(pair[1], query, "ANALYZE, VERBOSE")
    assert "R" in exchanges(pair[1], query), text
    assert "DecodeBatches" in text and "EncodeBatches" in text and "Function Scan" not in text, text


@pytest.mark.slow
def test_producers_aggregate(pair):
    ok(pair[1], PREFER_EXCHANGES)
    text = plan(pair[1], "SELECT shop, count(*), avg(price) FROM sales GROUP BY 1 ORDER BY 2, 1 LIMIT 3")
    assert "Exchange 1: Repartition" in text and "SELECT shop, count(*), sum(price), count(price) FROM" in text, text


@pytest.mark.parametrize("options", ["", pytest.param(PARALLEL, marks=pytest.mark.slow)])
def test_types(pair, options):
    styles = "SET DateStyle = 'SQL, DMY'; SET IntervalStyle = sql_standard; SET extra_float_digits = -3; SET bytea_output = escape"
    compare(pair, f"{styles}; {options}")
    compare_batched(pair, "SELECT * FROM samples s FULL JOIN buyers b ON b.id = s.id")


@pytest.mark.slow
@pytest.mark.parametrize("kind", VALUES)
def test_types_as_keys(pair, kind):
    column = COLUMNS[kind]
    # Any of the equal values 1.0 and 1.00, or 0 and -0, may stand for their group.
    shown = f"trim_scale({column})" if kind == "numeric" else column
    compare(pair, "SET seq_page_cost = 0", f"SELECT {shown}, count(*), count({column}) FROM samples WHERE id % 50 <> 2 GROUP BY {column}")
    compare(pair, PREFER_EXCHANGES, f"SELECT count(*), count(a.{column}), max(md5(a.{column}::text)) FROM samples a JOIN sales b ON a.c1 = b.id")


@pytest.mark.slow
@pytest.mark.parametrize("options", ["SET work_mem = 64", PARALLEL, f"{PREFER_EXCHANGES}; SET work_mem = 64", f"{PREFER_EXCHANGES}; {PARALLEL}"])
def test_memory_and_workers(pair, options):
    ok(pair[1], options)
    compare(pair, *BATCHED, *EXCHANGED)


@pytest.mark.slow
def test_random_aggregations(pair):
    generator, batched = random.Random(settings.SEED), 0
    choice = generator.choice
    for _ in range(settings.size(60, 1500)):
        keys = generator.sample(["buyer", "note", "buyer % 900", "units", "s.id", "units > 5", "7::bigint"], choice([1, 1, 2]))
        calls = [choice(AGGREGATES).replace("id", "s.id") for _ in range(choice([0, 1, 3]))]
        tables = choice(["sales s", "sales s JOIN buyers b ON b.id = buyer", "sales s RIGHT JOIN buyers b ON b.id = buyer"])
        having = choice(["", "", "HAVING count(units) > 1", "HAVING avg(price) > 900"])
        query = f"SELECT {', '.join(keys + calls)} FROM {tables} WHERE buyer < {choice([0, 300, 3000])} OR buyer IS NULL GROUP BY {', '.join(keys)} {having}"
        order = ", ".join(str(number + 1) for number in range(len(keys)))
        query = choice([query, f"{query} ORDER BY {order} LIMIT 7", f"SELECT count(*), count(a) FROM ({query}) q (a)"])
        ok(pair[1], f"RESET cpu_operator_cost; SET parallel_setup_cost = 1000; SET seq_page_cost = 0; {choice(['', PREFER_EXCHANGES, PARALLEL])}")
        compare(pair, query)
        batched += "DecodeBatches" in plan(pair[1], query)
    assert batched >= 10


@pytest.mark.slow
def test_cached_plans(pair):
    query = "SELECT buyer, $1, sum(id + $2), avg(units) FROM sales WHERE units <> $2 GROUP BY 1, 2 HAVING count(*) > $1"
    compare(pair, f"SET plan_cache_mode = force_generic_plan; PREPARE q (int, int) AS {query}")
    for arguments in "2, 3", "NULL, 2", "5, NULL", "5, 6":
        compare_batched(pair, f"EXECUTE q ({arguments})")
    compare(pair, "BEGIN", "ALTER TABLE sales ALTER units TYPE bigint", "ANALYZE sales", "EXECUTE q (1, 2)")


@pytest.mark.slow
def test_cursors_errors_and_own_writes(pair):
    compare(pair, "BEGIN", "UPDATE sales SET buyer = 1 WHERE id < 99", f"DECLARE c SCROLL CURSOR FOR {GROUPS} ORDER BY 1",
            "DELETE FROM sales WHERE id < 900", "SAVEPOINT s", "FETCH 2 FROM c")
    compare(pair, "SELECT buyer, sum(1 / (id - 20000)) FROM sales GROUP BY 1", error="22012")
    compare(pair, "ROLLBACK TO s", "FETCH 9 FROM c", "FETCH BACKWARD 3 FROM c")
    compare_batched(pair, GROUPS)
    compare(pair, f"INSERT INTO sales (id, price) SELECT buyer, a FROM ({GROUPS}) g WHERE buyer > 0 RETURNING id, price")


@pytest.mark.slow
def test_privileges_and_policies(pair):
    compare(pair, "BEGIN", "ALTER TABLE sales ENABLE ROW LEVEL SECURITY", "CREATE POLICY most ON sales USING (units > 1)", "SAVEPOINT s")
    for query in GROUPS, BATCHED[2]:
        compare(pair, f"GRANT SELECT ON buyers TO batch_reader; SET ROLE batch_reader; {query}", error="42501")
        compare(pair, "ROLLBACK TO s")
    compare(pair, "GRANT SELECT ON sales, buyers TO batch_reader", "SET ROLE batch_reader")
    for query in GROUPS, BATCHED[2]:
        compare_batched(pair, query)


@pytest.mark.slow
def test_marker_in_a_users_query(pair):
    for condition in "id = 1", "id = 2", "id = 3":
        compare(pair, f"SELECT string_agg(ROW(id, note)::text, '') AS orochi_batches FROM sales WHERE {condition}")


@pytest.mark.slow
def test_nodes_on_one_host_share_its_cpus(pair):
    cpus = len(os.sched_getaffinity(0))
    ok(pair[1], f"{PARALLEL}; SET max_parallel_workers_per_gather = 1")
    for processors, is_parallel in (2, True), (0, cpus // 3 > 1):
        ok(pair[1], f"SET orochi.processors = {processors}")
        # Nodes cache the plan of each text.
        text = plan(pair[1], f"SELECT max(price + {processors}) FROM sales", "ANALYZE, VERBOSE")
        assert ("Parallel Custom Scan" in text) == is_parallel, text
    # The coordinator's own statement has all CPUs.
    assert ("Parallel Custom Scan" in plan(pair[1], "SELECT max(name) FROM buyers WHERE region > 1")) == (cpus > 1)
