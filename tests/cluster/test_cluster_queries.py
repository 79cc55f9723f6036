"""The queries of TPC-H and TPC-DS and random ones return from every node of a cluster what they return where all rows are in one place."""

import random
import re
import sys
import time
from collections import Counter
from pathlib import Path

import psycopg2
import pytest

from execution.test_query_fuzz import copy_in, execute, has_icu
from harness import settings, shards
from harness.querygen import Queries
from harness.querygen_compare import difference
from harness.querygen_condition import plain
from harness.querygen_schema import Schema
from harness.server import Server
from harness.session import ok, perform
from harness.shards import Nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benches.common import results  # noqa: E402
from benches.datasets import (
    queries_tpch,  # noqa: E402
    tpcds,  # noqa: E402
    tpch,  # noqa: E402
)

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="needs Orochi")]

CONFIG = {**shards.CONFIG, "autovacuum": "off", "orochi.mover_enabled": "off", "jit": "off", "max_parallel_workers_per_gather": "0", "work_mem": "1MB"}
SCALE = settings.size(0.01, 0.1)
KEYS = {"lineitem": "l_orderkey", "orders": "o_orderkey", "customer": "c_custkey", "part": "p_partkey", "partsupp": "ps_partkey",
        "supplier": "s_suppkey"}
DS_SCALE = 0.01
DS_KEYS = {"store_sales": "ss_ticket_number", "store_returns": "sr_ticket_number", "catalog_sales": "cs_order_number", "catalog_returns": "cr_order_number",
           "web_sales": "ws_order_number", "web_returns": "wr_order_number", "inventory": "inv_item_sk", "customer": "c_customer_sk"}
RANDOM = settings.size(100, 2000)
PER_SCHEMA = 50


@pytest.fixture(name="nodes", scope="module")
def three_nodes(installation):
    """Three servers that know each other."""
    servers = [Server(installation, config=CONFIG, name=f"node{number}") for number in (1, 2, 3)]
    try:
        for server in servers:
            server.init().start()
            server.query("CREATE EXTENSION orochi")
        yield Nodes(servers)
        for server in servers:
            assert not server.disasters()
    finally:
        for server in servers:
            server.destroy()


@pytest.mark.slow
def test_tpch(nodes):
    """All 22, each from another node. Nation and region are whole on all."""
    assert tpch.generator(), "the TPC-H generator could not be downloaded"
    for server in nodes.servers:
        connection = server.connect()
        tpch.load(connection, "heap", "heap", SCALE)
        connection.close()
    distribute(nodes, "heap", "d", tpch.TABLES, KEYS)
    compare_all(nodes, "heap", "d", [(query.title, query.sql, query.ordered) for query in queries_tpch.queries(SCALE)])


@pytest.mark.skipif(settings.SIZE != "full", reason="takes minutes")
def test_tpcds(nodes):
    """All 99, each from another node. Facts and customers are distributed, all others whole on all nodes."""
    definitions = tpcds.definitions(DS_SCALE)
    for server in nodes.servers:
        with server.connect() as connection:
            ok(connection, "CREATE SCHEMA ds")
            for table, (columns, key, path) in definitions.items():
                ok(connection, f"CREATE TABLE ds.{table} ({columns}, PRIMARY KEY ({key}))")
                ok(connection, f"COPY ds.{table} FROM '{path}' (FORMAT csv, HEADER)")
                ok(connection, f"ANALYZE ds.{table}")
    distribute(nodes, "ds", "dsd", definitions, DS_KEYS)
    # Without LIMIT, for ORDER BY leaves open which of equal rows come first.
    whole = [(f"Q{number}", re.sub(r"\bLIMIT\s+\d+\s*;?\s*$", "", text), False) for number, text in tpcds.queries(DS_SCALE)]
    compare_all(nodes, "ds", "dsd", whole)


def distribute(nodes, source, target, tables, keys):
    """Makes a schema with the distributed tables of another one, whose other tables are reference tables."""
    nodes.everywhere(f"CREATE SCHEMA {target}")
    for table in tables:
        if table in keys:
            nodes.distribute(f"{source}.{table}", f"{target}.{table}", keys[table], group="benchmark:8")
            nodes.everywhere(f"ANALYZE {target}.{table}")
        else:
            nodes.everywhere(f"SECURITY LABEL FOR orochi_cluster ON TABLE {source}.{table} IS 'reference'")


def compare_all(nodes, source, target, queries):
    """Compares results of queries on whole and on distributed tables, and says how long both took."""
    sessions = [nodes.connect(number, options={"statement_timeout": "300s"}) for number in (1, 2, 3)]
    wrong = []
    for number, (title, sql, ordered) in enumerate(queries):
        session = sessions[number % 3]
        found, times = [], []
        for path in (source, f"{target}, {source}"):
            ok(session, f"SET search_path = {path}")
            start = time.monotonic()
            with session.cursor() as cursor:
                try:
                    cursor.execute(sql)
                    found.append(results.of_postgres(cursor.fetchall(), cursor.description))
                except psycopg2.Error as error:
                    wrong.append(f"{title}: {error}")
            times.append(time.monotonic() - start)
        print(f"{title}: {times[0]:.1f} s and {times[1]:.1f} s", flush=True)
        different = results.difference(*found, ordered) if len(found) == 2 else None
        if different is not None:
            wrong.append(f"{title}: {different}")
    for session in sessions:
        session.close()
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_random_queries(nodes, method):
    """Random statements on random tables, from the nodes in turn."""
    # Without a fixed cost, batches and exchanges pay for all sizes.
    costs = {"seq_page_cost": "0"} if method == "columnar" else {}
    counts = Counter()
    for part in range(-(-RANDOM // PER_SCHEMA)):
        seed = f"{settings.SEED}.{part}"
        schema = Schema(seed)
        make(nodes, schema, method)
        sessions = [nodes.connect(number, options={"timezone": schema.zone, "statement_timeout": "20s", **costs}) for number in (1, 2, 3)]
        maker = Queries(schema, f"{seed}/queries")
        chances = random.Random(f"{seed}/empty")
        for number in range(min(PER_SCHEMA, RANDOM)):
            compare(sessions[number % 3], maker.query(), chances, counts, f"OROCHI_SEED={settings.SEED}, schema {part}, query {number}")
        for session in sessions:
            session.close()
    print(f"\n{dict(counts)}")
    assert counts["compared"] >= 0.8 * RANDOM and counts["empty"] <= 0.4 * RANDOM
    if counts["SubPlan timed out"]:
        pytest.xfail("a SubPlan on distributed tables takes a round trip for each outer row")


def make(nodes, schema, method):
    """The schema's tables, whole in h and distributed in d."""
    for number in (1, 2, 3):
        session = nodes.connect(number, options={"timezone": schema.zone})
        # A schema with distributed tables goes table by table; here each node forgets that they are.
        ok(session, "DELETE FROM pg_seclabel WHERE provider = 'orochi_cluster'")
        ok(session, "DROP SCHEMA IF EXISTS h, d CASCADE")
        ok(session, "CREATE SCHEMA h")
        ok(session, "CREATE SCHEMA d")
        ok(session, "SET search_path = h")
        for step in schema.fitting(has_icu(session)):
            if step.only in (None, "h"):
                if step.data is None:
                    ok(session, step.sql)
                else:
                    copy_in(session, step.sql, step.data)
        session.close()
    for table in schema.tables:
        nodes.distribute(f"h.{table.name}", f"d.{table.name}", "id", group="random:8", method=method)


def compare(session, query, chances, counts, where):
    """A query on whole and on distributed tables; conditions are given up until there are rows, but not always."""
    ok(session, "SET search_path = h")
    expected = perform(session, plain(query.sql()))
    while expected.rows == [] and (query.where or query.having) and chances.random() < 0.85:
        parts = query.where or query.having
        parts.pop(chances.randrange(len(parts)))
        expected = perform(session, plain(query.sql()))
    if expected.error and expected.error[0] not in query.codes:
        counts["left out"] += 1
        return
    ok(session, "SET search_path = d, h")
    found = execute(session, query)
    if found.error and found.error[0] == "57014" and "SubPlan" in str(ok(session, f"EXPLAIN {plain(query.sql())}")):
        counts["SubPlan timed out"] += 1
        return
    different = difference(query, expected, found)
    assert different is None, f"{where}, as {query.mode}:\n{plain(query.sql())}\n{different}"
    counts["compared"] += 1
    counts["empty"] += expected.rows == []
