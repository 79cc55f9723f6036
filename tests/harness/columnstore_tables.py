"""Heap tables with a columnstore index, compared with PostgreSQL's own scan."""

import contextlib
import json

from . import process
from .session import ok, perform

#: With these, only a test's own statements change the coverage.
NO_MAINTENANCE = {"autovacuum": "off", "orochi.columnstore_maintenance_enabled": "off"}
DEFINITION = "id int NOT NULL, n int, amount numeric(10,2), label varchar(20), note text"
#: All but `note`.
INDEXED = "id, n, amount, label"
#: About 25 blocks. The planner keeps the sequential scan of a table with less than a quarter of that.
ROWS = 3000


@contextlib.contextmanager
def session_without_maintenance(server, database):
    """A session on a shared server, which has the settings of NO_MAINTENANCE meanwhile."""
    _reconfigure(server, [f"SET {name} = {value}" for name, value in NO_MAINTENANCE.items()], "off")
    try:
        with contextlib.closing(server.connect(database)) as session:
            yield session
    finally:
        server.wait_ready()
        _reconfigure(server, [f"RESET {name}" for name in NO_MAINTENANCE], "on")


def _reconfigure(server, changes, expected):
    for change in changes:
        server.query(f"ALTER SYSTEM {change}")
    server.reload()
    process.wait_until(lambda: server.scalar("SHOW orochi.columnstore_maintenance_enabled") == expected, 60, "the server reloads")


def insert(table, first=1, last=ROWS):
    """The statement that adds rows to a table with DEFINITION."""
    return f"""INSERT INTO {table} (id, n, amount, label, note)
        SELECT i, nullif(i % 13, 0), i / 4.0, 'label ' || i % 7, 'note ' || i FROM generate_series({first}, {last}) i"""


def create_table(session, table="t", kind="TABLE", rows=ROWS):
    """Creates and fills a table, whose blocks the next VACUUM makes all-visible."""
    ok(session, f"CREATE {kind} {table} ({DEFINITION}); {insert(table, 1, rows)}")
    await_older_snapshots(session)


def create_indexed_table(session, table="t", kind="TABLE", rows=ROWS):
    """The same, with the index `TABLE_cs` covering all blocks."""
    create_table(session, table, kind, rows)
    ok(session, f"CREATE INDEX {table}_cs ON {table} USING columnstore ({INDEXED})")
    cover(session, table)


def await_older_snapshots(session):
    """Waits until every snapshot in the database, such as a background worker's, sees the transactions that have committed."""
    # Assigning a transaction ID would cause an asynchronous commit, after which VACUUM cannot set hint bits for a while.
    now = ok(session, "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid")[0][0]
    older = f"""SELECT FROM pg_stat_activity WHERE (datname = current_database() OR datname IS NULL) AND pid <> pg_backend_pid()
        AND greatest(age(backend_xmin), age(backend_xid)) > age('{now}'::xid)"""
    process.wait_until(lambda: not ok(session, older), 120, "older snapshots end")


def coverage(session, table="t"):
    """The share of the table's blocks that stripes serve."""
    query = "SELECT coalesce(sum(covered_blocks) / nullif(sum(blocks), 0), 1) FROM orochi.columnstore_status(%s)"
    return float(ok(session, query, (table,))[0][0])


def cover(session, table="t"):
    """Vacuums and refreshes until stripes serve all blocks. Another process's snapshot or buffer pin can defeat one attempt."""
    def is_covered():
        ok(session, f"VACUUM (INDEX_CLEANUP on) {table}")
        ok(session, "SELECT orochi.columnstore_refresh(%s)", (table,))
        return coverage(session, table) == 1
    process.wait_until(is_covered, 60, f"stripes serve all blocks of {table}")


def write(session, table="t"):
    """Updates, deletes and inserts a few rows, which leaves most blocks unchanged."""
    ok(session, f"UPDATE {table} SET n = coalesce(n, 0) + 100 WHERE id BETWEEN 10 AND 20")
    ok(session, f"DELETE FROM {table} WHERE id = (SELECT min(id) FROM {table} WHERE id > 500)")
    last = int(ok(session, f"SELECT max(id) FROM {table}")[0][0])
    ok(session, insert(table, last + 1, last + 5))


def fingerprint(table="t", columns=INDEXED):
    """A query whose result depends on every value of the columns."""
    return f"SELECT count(*), sum(hashtextextended(ROW({columns})::text, 0)) FROM {table}"


def reference(session, query):
    """The rows of a query with PostgreSQL's own scans."""
    ok(session, "SET orochi.enable_columnar_scan = off")
    try:
        return ok(session, query)
    finally:
        perform(session, "RESET orochi.enable_columnar_scan")


def plan_nodes(session, query, options="ANALYZE"):
    """All nodes of a query's plan."""
    pending = [json.loads(ok(session, f"EXPLAIN ({options}, FORMAT JSON) {query}")[0][0])[0]["Plan"]]
    for node in pending:
        pending.extend(node.get("Plans", []))
    return pending


def stripe_shares(session, query):
    """Runs a query, and returns the percentage of blocks from stripes for each of its ColumnstoreScans."""
    scans = [node for node in plan_nodes(session, query) if node.get("Custom Plan Provider") == "ColumnstoreScan"]
    return [int(scan["Blocks from Stripes"].rstrip("%")) for scan in scans]


def compare(session, query):
    """Asserts that a query returns the reference's rows, and returns its stripe shares."""
    assert ok(session, query) == reference(session, query), query
    return stripe_shares(session, query)


def check(session, table="t", columns=INDEXED):
    """Compares all rows with the reference, and the stripes with the heap. Returns the stripe shares."""
    shares = compare(session, fingerprint(table, columns))
    assert ok(session, "SELECT * FROM orochi.columnstore_check(%s)", (table,)) == []
    return shares


def check_writes(session, table="t", columns=INDEXED, scans=1):
    """Asserts that the index follows writes: before VACUUM, after it, and after a refresh. `scans` counts the heaps."""
    cover(session, table)
    assert check(session, table, columns) == [100] * scans
    write(session, table)
    assert 0 < min(check(session, table, columns)) < 100
    await_older_snapshots(session)
    ok(session, f"VACUUM (INDEX_CLEANUP on) {table}")
    assert min(check(session, table, columns)) > 0
    cover(session, table)
    assert check(session, table, columns) == [100] * scans


def notices(session, statement):
    """Runs a statement, and returns its notices and warnings, except the one about HOT updates on PostgreSQL 15."""
    outcome = perform(session, statement)
    assert outcome.error is None, f"{statement}: {outcome}"
    return [notice for notice in outcome.notices if "cannot be HOT updates" not in notice]
