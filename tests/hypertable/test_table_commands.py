"""Commands that PostgreSQL refuses for partitioned tables work on hypertables."""

import io

from harness.session import ok, perform

TABLES = """CREATE TABLE plain (at int NOT NULL, note text, twice int GENERATED ALWAYS AS (at * 2) STORED); CREATE TABLE m (LIKE plain INCLUDING ALL);
    SELECT orochi.create_hypertable('m', 'at', 10);
    INSERT INTO plain SELECT i, E'a\\t' || i FROM generate_series(0, 29) i; INSERT INTO m SELECT at, note FROM plain"""


def copied(session, statement):
    output = io.StringIO()
    session.cursor().copy_expert(statement, output)
    return sorted(output.getvalue().splitlines())


def test_copy_to(server, database):
    session = server.connect(database)
    ok(session, f"{TABLES}; SELECT orochi.compress_chunk('m_0')")
    for statement in ("COPY {} TO STDOUT", "COPY {} (note, at) TO STDOUT (FORMAT csv, HEADER, FORCE_QUOTE (at))"):
        assert copied(session, statement.format("m")) == copied(session, statement.format("plain"))
    ok(session, "GRANT SELECT (at) ON m TO pg_monitor; ALTER TABLE m ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON m USING (at < 2); SET ROLE pg_monitor")
    assert copied(session, "COPY m (at) TO STDOUT") == ["0", "1"]
    assert perform(session, "COPY m TO STDOUT").error[0] == "42501"


def test_drop_index_concurrently(server, database):
    session, reader = server.connect(database), server.connect(database)
    ok(session, f"{TABLES}; CREATE INDEX by_note ON m (note); SET lock_timeout = 1")
    ok(reader, "BEGIN; TABLE m")
    assert perform(session, "DROP INDEX CONCURRENTLY by_note").error[0] == "55P03"
    assert perform(reader, "DROP INDEX CONCURRENTLY by_note").error[0] == "25001"
    ok(session, "RESET lock_timeout")
    ok(session, "DROP INDEX CONCURRENTLY by_note")
    assert ok(session, "SELECT indexname FROM pg_indexes WHERE indexdef LIKE '%(note)'") == []
