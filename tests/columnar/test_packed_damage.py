"""A damaged packed index raises errors instead of looking empty, and the checks find it."""

import pytest

from harness import process, settings
from harness.packed import pack
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about packed indexes")

PAGE = 8192
DAMAGE = {
    "zeroed": lambda data: data[:PAGE] + bytes(len(data) - PAGE),
    "truncated": lambda data: data[:PAGE],
    "moved_and_truncated": lambda data: data[:PAGE],
    "without_header": lambda data: data[:PAGE] + bytes(PAGE) + data[2 * PAGE:],
    "without_runs": lambda data: data[:2 * PAGE] + bytes(len(data) - 2 * PAGE),
}


def problems(session, table):
    return [problem for (problem,) in ok(session, f"SELECT problem FROM orochi.columnar_check('{table}')")]


def test_lost_pages(make_server):
    server = make_server(config={"autovacuum": "off", "orochi.mover_enabled": "off"})
    server.query("CREATE EXTENSION orochi")
    for table in DAMAGE:
        server.query(f"CREATE TABLE {table} (id int PRIMARY KEY) USING columnar; INSERT INTO {table} SELECT generate_series(1, 5000)")
        pack(server, "postgres", table)
    space = server.data.parent / "space"
    space.mkdir()
    process.give_away(space)
    server.query(f"CREATE TABLESPACE space LOCATION '{space}'")
    server.query("ALTER INDEX moved_and_truncated_pkey SET TABLESPACE space")
    files = {table: server.data / server.scalar(f"SELECT pg_relation_filepath('{table}_pkey')") for table in DAMAGE}
    server.crash()
    server.start().stop()
    for table, file in files.items():
        file.write_bytes(DAMAGE[table](file.read_bytes()))
    session = server.start().connect()
    for table in DAMAGE:
        duplicate = f"INSERT INTO {table} VALUES (5)"
        assert perform(session, duplicate).error[0] == "XX002", table
        [problem] = problems(session, table)
        assert problem.startswith(f'index "{table}_pkey" needs REINDEX')
        ok(session, f"REINDEX INDEX {table}_pkey")
        assert perform(session, duplicate).error[0] == "23505"
        assert problems(session, table) == []


def test_changed_order(server, database):
    """As after an update of the collation library."""
    session = server.connect(database)
    ok(session, """CREATE EXTENSION amcheck; CREATE TABLE t (word text COLLATE "C") USING columnar; CREATE INDEX t_word ON t (word);
        INSERT INTO t SELECT (ARRAY['a', 'B'])[i % 2 + 1] || i FROM generate_series(1, 5000) i""")
    pack(server, database, "t")
    assert problems(session, "t") == []
    ok(session, """UPDATE pg_index SET indcollation = '"en-x-icu"'::regcollation::oid::text::oidvector WHERE indexrelid = 't_word'::regclass""")
    session = server.connect(database)
    [problem] = problems(session, "t")
    assert "out of order" in problem
    assert perform(session, "SELECT bt_index_check('t_word', heapallindexed => true)").error[0] == "XX002"


def test_index_becomes_dense_in_its_own_file(server, database):
    session = server.connect(database, options={"orochi.row_store_rows": 0})
    ok(session, """CREATE TABLE t USING columnar AS SELECT generate_series(1, 5000) AS id; SELECT orochi.columnar_set_index_format('t', 'packed');
        ALTER TABLE t ADD PRIMARY KEY (id); TRUNCATE t; INSERT INTO t VALUES (1)""")
    assert perform(session, "INSERT INTO t VALUES (1)").error[0] == "23505"
    assert problems(session, "t") == []
