"""Indexes of vectors beside exact search: built, written, vacuumed, crashed, replicated."""

import random
import threading
from itertools import pairwise

import psycopg2
import pytest

from harness import settings
from harness.session import ok, perform, perform_within, vacuum
from harness.vector_search import FORCE_INDEX, GRAPH_ONLY

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
ROWS = settings.size(1500, 100_000)
PATH = {"search_path": "public,orochi"}
DISTANCES = {"l2": "<->", "ip": "<#>", "cosine": "<=>", "l1": "<+>"}
#: What an index is created with, and what its searches then need to find nearly all.
METHODS = {"hnsw": ("", ""), "ivfflat": ("WITH (lists = 20)", "SET ivfflat.probes = 14")}
METHOD = pytest.mark.parametrize("kind", METHODS)
#: Has a scan by the index go through all rows.
BY_INDEX = f"{FORCE_INDEX}; {GRAPH_ONLY}"
CLASSES = pytest.mark.parametrize("kind, name, distance", [(kind, name, distance) for kind in METHODS
                                                           for name in ("vector", "halfvec") for distance in DISTANCES if kind == "hnsw" or distance != "l1"])


def index(session, kind, operators="vector_l2_ops", options=None):
    """Makes the index that tests look at."""
    ok(session, f"CREATE INDEX items_v ON items USING {kind} (v {operators}) {METHODS[kind][0] if options is None else options}")
    if METHODS[kind][1]:
        ok(session, METHODS[kind][1])


def fill(session, name="vector", dimensions=12, rows=ROWS, method="heap", table="items"):
    """A table of random vectors, of which one in fifty is the same as another."""
    ok(session, f"CREATE TABLE {table} (id int PRIMARY KEY, tag int, v {name}({dimensions})) USING {method}")
    ok(session, f"SELECT setseed({settings.SEED % 1000 / 1000})")
    # In one statement: an index on rows that were updated in place is not used while somebody else has an older snapshot.
    ok(session, f"""WITH v AS MATERIALIZED (SELECT i, ARRAY(SELECT random() - 0.3 + 0 * i FROM generate_series(1, {dimensions}))::{name} AS v
        FROM generate_series(1, {rows}) i)
        INSERT INTO {table} SELECT i, i % 100, CASE WHEN i % 50 = 0 THEN (SELECT v FROM v WHERE i = 1) ELSE v END FROM v""")


def recall(session, operator="<->", name="vector", dimensions=12, table="items", condition="true", limit=10, queries=20):
    """Share of the nearest rows that the index finds; all of them come in order, and none that is not there."""
    rng = random.Random(settings.SEED)
    hits = wanted = 0
    for _ in range(queries):
        query = f"'{[round(rng.random() - 0.3, 4) for _ in range(dimensions)]}'::{name}"
        nearest = f"SELECT id, v {operator} {query} AS d FROM {table} WHERE {condition} ORDER BY v {operator} {query} LIMIT {limit}"
        ok(session, "SET enable_indexscan = off")
        exact = [float(distance) for _, distance in ok(session, nearest)]
        ok(session, "SET enable_indexscan = on; SET enable_seqscan = off; SET enable_sort = off")
        assert "using items" in "".join(line for line, in ok(session, f"EXPLAIN {nearest}"))
        found = ok(session, nearest)
        ok(session, "RESET enable_seqscan; RESET enable_sort")
        distances = [float(distance) for _, distance in found]
        assert len({row for row, _ in found}) == len(found)
        # Numbers of 16 bits lose some digits when vectors get the length 1.
        assert all(a <= b + (2e-3 if name == "halfvec" else 1e-6) for a, b in pairwise(distances)), distances
        hits += sum(distance <= exact[-1] + (2e-3 if name == "halfvec" else 1e-6) for distance in distances)
        wanted += len(exact)
    return hits / wanted


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database, options=PATH)
    yield session
    session.close()


@pytest.mark.slow(keep=2)
@CLASSES
def test_built_and_written(db, kind, name, distance):
    """Half of the rows are there when the index is made; the others come, change and go later."""
    fill(db, name)
    ok(db, "DELETE FROM items WHERE id % 2 = 0")
    index(db, kind, f"{name}_{distance}_ops")
    assert recall(db, DISTANCES[distance], name, queries=50) >= 0.95
    ok(db, f"INSERT INTO items SELECT id + {ROWS}, tag, v + v FROM items WHERE id % 3 = 0")
    ok(db, "DELETE FROM items WHERE id % 5 = 0")
    # Lists were made for vectors of half that length.
    assert recall(db, DISTANCES[distance], name, queries=50) >= 0.9
    ok(db, "VACUUM items")
    assert recall(db, DISTANCES[distance], name, queries=50) >= 0.9


@pytest.mark.slow(keep=2)
@METHOD
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_churn(db, kind, method):
    """Space of rows that are gone is used again, and rows are found, whatever is deleted. A graph may lose the way to one in 10,000."""
    fill(db, method=method)
    index(db, kind, options="WITH (m = 8, ef_construction = 40)" if kind == "hnsw" else None)
    # A list uses its own space again, so new vectors have to lie where old ones did.
    least = 0 if kind == "hnsw" else -0.3
    sizes = []
    for turn in range(6):
        ok(db, f"DELETE FROM items WHERE id % 3 = {turn % 3} OR id = 1")
        vacuum(db, "items")
        ok(db, f"""INSERT INTO items SELECT i + {(turn + 1) * 1_000_000}, i % 100, ARRAY(SELECT random() + {least} + 0 * i FROM generate_series(1, 12))::vector
            FROM generate_series(1, {ROWS // 3}) i""")
        sizes.append(int(ok(db, "SELECT pg_relation_size('items_v')")[0][0]))
    assert sizes[-1] <= 1.3 * sizes[0], sizes
    assert recall(db) >= 0.9
    ok(db, BY_INDEX)
    found, there = (int(ok(db, f"SELECT count(v) FROM ({rows}) s")[0][0]) for rows in (f"SELECT v FROM items ORDER BY v <-> '{[0] * 12}'", "TABLE items"))
    assert there * (0.9999 if kind == "hnsw" else 1) <= found <= there
    ok(db, "DELETE FROM items")
    ok(db, "VACUUM items")
    ok(db, f"INSERT INTO items VALUES (1, 1, '{[1] * 12}')")
    assert ok(db, f"SELECT id FROM items ORDER BY v <-> '{[0] * 12}'") == [("1",)]


@METHOD
def test_conditions(db, kind):
    """A query gets as many rows as it asks for, however few meet its other conditions."""
    fill(db)
    index(db, kind)
    ok(db, f"SET {kind}.iterative_scan = strict_order")
    assert recall(db, condition="tag % 2 = 1") >= 0.9
    ok(db, f"SET {kind}.iterative_scan = relaxed_order")
    ok(db, "SET enable_seqscan = off; SET enable_sort = off; SET ivfflat.probes = 1")
    nearest = f"SELECT id FROM items WHERE tag = 7 ORDER BY v <-> '{[0] * 12}' LIMIT 12"
    assert len(ok(db, nearest)) == 12
    # One list has more than enough of many rows.
    if kind == "hnsw" or ROWS < 12 * 200:
        ok(db, f"SET {kind}.iterative_scan = off")
        assert len(ok(db, nearest)) < 12


@pytest.mark.slow
@pytest.mark.parametrize("dimensions", [1, 1024, 3000, 16000])
def test_dimensions(db, dimensions):
    fill(db, dimensions=dimensions, rows=60)
    ok(db, "CREATE INDEX items_v ON items USING hnsw (v vector_l2_ops)")
    ok(db, "INSERT INTO items SELECT id + 1000, tag, v FROM items WHERE id <= 9")
    assert recall(db, dimensions=dimensions, queries=3) == 1


def test_little_memory(db):
    """What does not fit into maintenance_work_mem goes on on pages."""
    fill(db)
    ok(db, "SET maintenance_work_mem = '1MB'")
    ok(db, "CREATE INDEX items_v ON items USING hnsw (v vector_l2_ops)")
    assert recall(db) >= 0.95


def test_null_and_odd_values(db):
    ok(db, "CREATE TABLE items (id int, v vector(2)); INSERT INTO items VALUES (1, '[0,0]'), (2, '[1,0]'), (3, NULL), (4, '[1,0]')")
    ok(db, "CREATE INDEX items_v ON items USING hnsw (v vector_l2_ops); CREATE INDEX items_c ON items USING hnsw (v vector_cosine_ops)")
    ok(db, "SET enable_seqscan = off; SET enable_sort = off")
    assert [row for row, in ok(db, "SELECT id FROM items ORDER BY v <-> '[1,0]'")][2:] == ["1"]
    assert len(ok(db, "SELECT id FROM items ORDER BY v <-> (SELECT v FROM items WHERE id = 3)")) == 3
    assert len(ok(db, "SELECT id FROM items ORDER BY v <=> '[1,1]'")) == 2
    assert perform(db, "SELECT id FROM items ORDER BY v <-> '[1,0,0]'").error[0] == "22000"
    ok(db, "SET hnsw.ef_search = 5")
    assert len(ok(db, "SELECT id FROM items ORDER BY v <-> '[1,0]'")) == 3
    assert perform(db, "SET hnsw.ef_search = 'many'").error[0] == "22023"


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("sql, state", [
    ("CREATE INDEX ON items USING hnsw (v)", "42704"), ("CREATE INDEX ON items USING hnsw (loose vector_l2_ops)", "22023"),
    ("CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (m = 1)", "22023"),
    ("CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (lists = 1)", "22023"),
    ("CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (m = 50)", "22023"), ("CREATE UNIQUE INDEX ON items USING hnsw (v vector_l2_ops)", "0A000"),
    ("CREATE INDEX ON items USING hnsw (v vector_l2_ops, loose vector_l2_ops)", "0A000")])
def test_refused(db, sql, state):
    ok(db, "CREATE TABLE items (v vector(3), loose vector); INSERT INTO items VALUES ('[1,2,3]', '[1]')")
    assert perform(db, sql).error[0] == state


@pytest.mark.slow
@METHOD
def test_clusters(db, kind):
    """Vectors that lie in clusters of many sizes, as embeddings do, are found at usual settings."""
    ok(db, "SELECT setseed(0.5); CREATE TABLE items (id int PRIMARY KEY, v vector(12)); CREATE TABLE centres (c int, v vector(12))")
    ok(db, "INSERT INTO centres SELECT c, ARRAY(SELECT random() + 0 * c FROM generate_series(1, 12))::vector FROM generate_series(0, 99) c")
    ok(db, f"""INSERT INTO items SELECT i, c.v + ARRAY(SELECT random() / 20 + 0 * i FROM generate_series(1, 12))::vector
        FROM (SELECT i, floor(random() ^ 3 * 100) AS c FROM generate_series(1, {ROWS}) i) i JOIN centres c USING (c)""")
    lists = max(10, ROWS // 1000)
    index(db, kind, options=f"WITH (lists = {lists})" if kind == "ivfflat" else "")
    ok(db, f"SET ivfflat.probes = {round(lists ** 0.5)}")
    hits = 0
    # Enough of them that a single small cluster which is missed counts as little as it is.
    for row in range(1, 301):
        nearest = f"SELECT id FROM items ORDER BY v <-> (SELECT v FROM items WHERE id = {row * ROWS // 300}) LIMIT 10"
        ok(db, "SET enable_indexscan = off; SET enable_seqscan = on")
        exact = set(ok(db, nearest))
        ok(db, "SET enable_indexscan = on; SET enable_seqscan = off")
        hits += len(exact & set(ok(db, nearest)))
    print(f"recall@10 of {kind}: {hits / 3000:.3f}")
    assert hits / 3000 >= 0.95


@METHOD
def test_writers_and_vacuum(server, database, db, kind):
    """Sessions that write at the same time, from the first row on, beside VACUUM: each row is found."""
    ok(db, "CREATE TABLE items (id serial PRIMARY KEY, v vector(3))")
    index(db, kind)
    failures = []

    def write(number):
        session = server.connect(database, options=PATH)
        rng = random.Random(number)
        for turn in range(settings.size(60, 2000)):
            outcome = perform(session, f"INSERT INTO items (v) SELECT ARRAY[{rng.random()}, {rng.random()}, {turn % 3}]::vector FROM generate_series(1, 3)")
            if turn % 4 == 0:
                outcome = perform(session, f"DELETE FROM items WHERE id % 4 = {number} AND id % 3 = 0")
            if outcome.error:
                failures.append(outcome)
        session.close()

    writers = [threading.Thread(target=write, args=(number,)) for number in range(4)]
    for writer in writers:
        writer.start()
    while any(writer.is_alive() for writer in writers):
        ok(db, "VACUUM items")
    assert not failures, failures[0]
    ok(db, BY_INDEX)
    rows = ok(db, "SELECT count(*), count(DISTINCT id) FROM (SELECT id FROM items ORDER BY v <-> '[0,0,0]') s")
    assert rows == ok(db, "SELECT count(*), count(*) FROM items")


def test_every_row_can_be_reached(db):
    """With few links most of the far vectors would be nobody's choice, and deletions take away what led to others."""
    ok(db, "SELECT setseed(0.1); CREATE TABLE items (id int, v vector(24))")
    add = """INSERT INTO items SELECT i, ARRAY(SELECT (random() - 0.5) * (1 + i % 7 * (i % 5)) FROM generate_series(1, 24))::vector
             FROM generate_series({}, {}) i"""
    ok(db, add.format(1, 600))
    index(db, "hnsw", options="WITH (m = 3, ef_construction = 16)")
    for change in ("SELECT", add.format(601, 1200), "DELETE FROM items WHERE id % 5 = 0", "DELETE FROM items WHERE id % 11 > 1", add.format(1201, 1300)):
        ok(db, change)
        ok(db, "VACUUM items")
        ok(db, BY_INDEX)
        for near in ok(db, "SELECT v FROM items WHERE id % 110 = 1"):
            found = ok(db, f"SELECT count(*), count(DISTINCT id) FROM (SELECT id FROM items ORDER BY v <-> '{near[0]}') s")
            assert found == ok(db, "SELECT count(*), count(*) FROM items"), change


def test_vacuum_that_was_cancelled(db):
    """The next one finds nodes that are marked already, among those of rows with the same vector, and keeps each row once."""
    fill(db, rows=1500)
    index(db, "hnsw")
    query = f"SELECT count(*), count(DISTINCT id) FROM (SELECT id FROM items ORDER BY v <-> '{[0] * 12}') s"
    ok(db, BY_INDEX)
    for turn, milliseconds in enumerate((2, 4, 8, 16, 32, 64, 128)):
        ok(db, f"DELETE FROM items WHERE id % 500 = {turn * 50} OR id % 100 = {turn + 1}")
        ok(db, "SET vacuum_cost_delay = 0.01; SET vacuum_cost_limit = 1")
        perform_within(db, milliseconds, "VACUUM (INDEX_CLEANUP on) items")
        ok(db, "RESET vacuum_cost_delay")
        ok(db, "VACUUM (INDEX_CLEANUP on) items")
        assert ok(db, query) == ok(db, "SELECT count(v), count(v) FROM items"), milliseconds


@METHOD
def test_no_scan_without_an_order(db, kind):
    """The index cannot give all rows, whatever else is switched off."""
    ok(db, "CREATE TABLE items (id int, v vector(3)); INSERT INTO items VALUES (1, '[1,2,3]'), (2, NULL)")
    index(db, kind)
    ok(db, "VACUUM items")
    ok(db, BY_INDEX)
    assert ok(db, "SELECT count(*) FROM items") == [("2",)]


@METHOD
def test_scans_are_counted(db, kind):
    """Who finds no scans in the statistics drops the index. Its column is of a domain."""
    ok(db, "CREATE DOMAIN embedding AS vector(3); CREATE TABLE items (id int, v embedding); INSERT INTO items VALUES (1, '[1,2,3]'), (2, '[4,5,6]')")
    index(db, kind)
    ok(db, BY_INDEX)
    for _ in range(3):
        assert ok(db, "SELECT id FROM items ORDER BY v <-> '[4,5,5]' LIMIT 1") == [("2",)]
    ok(db, "SELECT pg_stat_force_next_flush()")
    assert ok(db, "SELECT idx_scan FROM pg_stat_user_indexes WHERE relname = 'items'") == [("3",)]


@pytest.mark.slow
@METHOD
def test_crash_and_replica(make_server, copies, kind):
    """After signal 9 in the middle of writes the index has what the table has, and a replica finds the same rows."""
    server = make_server(config={"checkpoint_timeout": "1h"}, name="vectors")
    server.create_database("v")
    session = server.connect("v", options=PATH)
    fill(session)
    index(session, kind)
    ok(session, "CREATE UNLOGGED TABLE fleeting (v vector(3)); INSERT INTO fleeting VALUES ('[1,2,3]')")
    ok(session, f"CREATE INDEX ON fleeting USING {kind} (v vector_l2_ops)")
    replica = server.replica()
    copies.append(replica)
    session.close()
    for turn in range(settings.size(2, 20)):
        def write(turn=turn):
            try:
                writer = server.connect("v", options=PATH)
                for row in range(100_000):
                    ok(writer, f"INSERT INTO items SELECT {(turn + 1) * 10_000_000 + row}, 1, v + v FROM items WHERE id = {row % ROWS + 1}")
                    if row % 100 == 50:
                        ok(writer, f"DELETE FROM items WHERE id % 100 = {turn}")
                        ok(writer, "VACUUM items")
            except psycopg2.Error:
                # The server is killed beneath it.
                return

        writer = threading.Thread(target=write)
        writer.start()
        writer.join(1.5)
        server.crash()
        writer.join()
        server.start()
        session = server.connect("v", options=PATH)
        ok(session, METHODS[kind][1] or "SELECT")
        assert recall(session, queries=5) >= 0.9
        ok(session, BY_INDEX)
        query = f"SELECT count(*), count(DISTINCT id) FROM (SELECT id FROM items ORDER BY v <-> '{[0] * 12}') s"
        assert ok(session, query) == ok(session, "SELECT count(v), count(v) FROM items")
        ok(session, "INSERT INTO fleeting VALUES ('[3,2,1]')")
        assert ok(session, "SELECT v FROM fleeting ORDER BY v <-> '[1,1,1]'") == [("[3,2,1]",)]
        server.wait_for_replay(replica)
        copy = replica.connect("v", options=PATH)
        ok(copy, BY_INDEX)
        assert ok(copy, query) == ok(session, query)
        copy.close()
        session.close()


@pytest.mark.slow
@METHOD
def test_crash_with_minimal_wal(make_server, kind):
    """Rows that come after the index in its own transaction get no WAL, so replay must not bring back the index as it was built."""
    server = make_server(config={"wal_level": "minimal", "max_wal_senders": "0", "wal_skip_threshold": "0"}, name="vectors")
    server.create_database("v")
    session = server.connect("v", options=PATH)
    fill(session, rows=300)
    ok(session, "BEGIN")
    index(session, kind)
    ok(session, "INSERT INTO items SELECT -id, 1, v + v FROM items WHERE id <= 50; COMMIT")
    session.close()
    server.crash()
    server.start()
    session = server.connect("v", options=PATH)
    ok(session, BY_INDEX)
    assert ok(session, f"SELECT count(*) FROM (SELECT id FROM items ORDER BY v <-> '{[0] * 12}') s") == ok(session, "SELECT count(v) FROM items")
    session.close()


def test_create_vector_index(db):
    """One function for both kinds; a column without dimensions is indexed by an expression."""
    ok(db, "CREATE TABLE items (id int, v vector(3), loose halfvec)")
    ok(db, "INSERT INTO items VALUES (1, '[1,2,3]', '[1,2]'), (2, '[3,2,1]', '[2,1]')")
    made = ok(db, "SELECT create_vector_index('items', 'v', 3), create_vector_index('items', 'v', 3, 'ivfflat', 'inner_product')")
    assert made == [("items_v_idx", "items_v_idx1")]
    ok(db, "SELECT create_vector_index('items', 'loose', 2, distance_type => 'cosine')")
    ok(db, "SET enable_seqscan = off; SET enable_sort = off")
    assert ok(db, "SELECT id FROM items ORDER BY loose::halfvec(2) <=> '[0,1]'") == [("1",), ("2",)]
    for arguments, state in (("'v', 4", "22023"), ("'id', 3", "42804"), ("'none', 3", "42703"), ("'v', 3, 'btree'", "22023"),
                             ("'v', 3, 'hnsw', 'far'", "22023"), ("'v', NULL", "22023")):
        assert perform(db, f"SELECT create_vector_index('items', {arguments})").error[0] == state, arguments


def test_names_that_are_taken(server, db):
    """Where another extension has an access method of the name, all else of Orochi works."""
    server.query("CREATE DATABASE taken TEMPLATE template0")
    session = server.connect("taken", options=PATH)
    ok(session, "CREATE ACCESS METHOD hnsw TYPE INDEX HANDLER bthandler")
    ok(session, "CREATE EXTENSION orochi")
    assert any("hnsw" in notice for notice in session.notices), session.notices
    ok(session, "CREATE TABLE items (v vector(3)); CREATE INDEX ON items USING ivfflat (v)")
    session.close()
    server.query("DROP DATABASE taken WITH (FORCE)")
