"""EXPLAIN, health checks and functions of columnstore indexes, and damaged indexes."""

import random
from contextlib import closing

import pytest

from harness import process, settings
from harness.columnstore_tables import (
    DEFINITION,
    INDEXED,
    NO_MAINTENANCE,
    await_older_snapshots,
    check,
    check_writes,
    compare,
    cover,
    create_indexed_table,
    create_table,
    fingerprint,
    insert,
    plan_nodes,
    reference,
    session_without_maintenance,
    write,
)
from harness.damage import PAGE, without_checksums
from harness.health import findings
from harness.server import Server
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

CHECK = "columnstore index"
PAGE_HEADER = 24


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


def scan(session, query, options="ANALYZE"):
    """The plan node that reads the table t."""
    (node,) = [node for node in plan_nodes(session, query, options) if node.get("Relation Name") == "t"]
    return node


def block_counts(session):
    """All, covered, refreshable and unvacuumed blocks."""
    (row,) = ok(session, "SELECT blocks, covered_blocks, refreshable_blocks, unvacuumed_blocks FROM orochi.columnstore_status('t')")
    return tuple(map(int, row))


# EXPLAIN


@pytest.mark.gate
def test_share_of_blocks(session):
    create_indexed_table(session)
    blocks = int(ok(session, "SELECT pg_relation_size('t')")[0][0]) // PAGE
    assert block_counts(session) == (blocks, blocks, 0, 0)
    ok(session, "DELETE FROM t WHERE ctid IN ('(0,1)', '(3,1)', '(4,1)')")
    assert block_counts(session) == (blocks, blocks - 3, 0, 3)
    for options in ("ANALYZE", "COSTS off"):
        node = scan(session, "SELECT sum(n) FROM t", options)
        assert (node["Columnstore Index"], node["Columns"]) == ("t_cs", "1 of 5")
        assert node["Blocks from Stripes"] == f"{100 * (blocks - 3) // blocks}%"
    await_older_snapshots(session)
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    assert block_counts(session) == (blocks, blocks - 3, 3, 0)
    assert [ok(session, "SELECT orochi.columnstore_refresh('t_cs')") for _ in range(2)] == [[("1",)], [("0",)]]
    assert check(session) == [100]
    status = "SELECT index_name, table_name, coverage, index_bytes = pg_relation_size('t_cs') FROM orochi.columnstore_status('t_cs')"
    assert ok(session, status) == [("t_cs", "t", "1", "t")]


def test_missing_columns(session):
    create_indexed_table(session)
    ok(session, 'ALTER TABLE t ADD "Extra" int DEFAULT 1; CREATE INDEX narrow ON t USING columnstore (id)')
    query = 'SELECT count(note), sum("Extra"), sum(n) FROM t'
    assert compare(session, query) == []
    node = scan(session, query)
    assert (node["Custom Plan Provider"], node["Unused Columnstore Index"], node["Missing Columns"]) == ("HeapScan", "t_cs", 'note, "Extra"')


def test_narrowest_index_is_used(session):
    create_indexed_table(session)
    ok(session, "CREATE INDEX narrow ON t USING columnstore (id)")
    for columns, index in (("id", "narrow"), ("id, n", "t_cs")):
        assert scan(session, fingerprint(columns=columns))["Columnstore Index"] == index
        assert check(session, columns=columns) == [100]


def test_heap_scan_names_no_index(session):
    create_table(session)
    assert scan(session, "SELECT sum(n) FROM t")["Node Type"] == "Seq Scan"
    ok(session, "SET orochi.enable_heap_scan = on")
    node = scan(session, "SELECT sum(n) FROM t")
    assert node["Custom Plan Provider"] == "HeapScan"
    assert not [key for key in node if "Stripes" in key or "Columnstore" in key]


# health()


def create_large_table(session):
    """A covered table with enough blocks for health() to check it."""
    ok(session, f"CREATE TABLE t ({DEFINITION}) WITH (fillfactor = 10); {insert('t', 1, 4000)}")
    ok(session, f"CREATE INDEX t_cs ON t USING columnstore ({INDEXED})")
    cover(session)
    assert findings(session, CHECK) == {}


def finding(session):
    (found,) = findings(session, CHECK).items()
    assert found[0] == "index public.t_cs"
    return found[1]


def test_health_without_problems(session):
    summary = """SELECT status, detail FROM orochi.health() WHERE "check" ~ 'columnstore'"""
    assert ok(session, summary) == []
    create_indexed_table(session)
    ok(session, "UPDATE t SET n = 0")
    assert ok(session, summary) == [("ok", "Columnstore indexes in this database: 1.")]


@pytest.mark.gate
def test_health_hints_restore_coverage(session):
    create_large_table(session)
    ok(session, "DELETE FROM t WHERE id % 5 = 0")
    found = finding(session)
    assert (found.status, found.detail) == ("warn", "Stripes serve 0% of the blocks of table public.t. Changed blocks need VACUUM, and autovacuum is off.")
    await_older_snapshots(session)
    found.repair(session)
    found = finding(session)
    assert "orochi.columnstore_maintenance_enabled is off" in found.detail
    found.repair(session)
    assert findings(session, CHECK) == {}
    assert check(session) == [100]


def test_health_with_two_equal_causes(session):
    create_large_table(session)
    ok(session, "DELETE FROM t WHERE (ctid::text::point)[0] < 100 AND id % 5 = 0")
    await_older_snapshots(session)
    ok(session, "VACUUM (INDEX_CLEANUP on) t")
    ok(session, "DELETE FROM t WHERE (ctid::text::point)[0] BETWEEN 100 AND 199 AND id % 5 = 0")
    assert block_counts(session)[2:] == (100, 100)
    assert "Run: " in finding(session).hint


def test_health_names_scattered_updates(session):
    create_large_table(session)
    for _ in range(3):
        ok(session, "UPDATE t SET n = n + 1 WHERE id % 5 = 0")
        cover(session)
    ok(session, "UPDATE t SET n = n + 1 WHERE id % 5 = 0")
    assert "Scattered updates defeat the index" in finding(session).hint
    assert check(session) < [50]


def test_health_names_old_transaction(make_server):
    """Takes a minute, from which on a transaction counts as old."""
    server = make_server(config={"orochi.columnstore_maintenance_enabled": "off"})
    server.query("CREATE EXTENSION orochi")
    with closing(server.connect()) as session, closing(server.connect()) as holder:
        create_large_table(session)
        ok(holder, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        ok(session, "DELETE FROM t WHERE id % 5 = 0")
        cause = f"while the transaction of process {holder.get_backend_pid()} runs"
        process.wait_until(lambda: cause in finding(session).detail, 180, "health() names the transaction", 5)


def test_health_skips_locked_table(server, database, session):
    create_large_table(session)
    ok(session, "DELETE FROM t WHERE id % 5 = 0")
    with closing(server.connect(database)) as holder:
        ok(holder, "BEGIN; LOCK t")
        assert findings(session, CHECK) == {}


def test_health_names_old_snapshot_threshold(installation, make_server):
    if installation.major > 16:
        pytest.skip("the setting was removed in PostgreSQL 17")
    server = make_server(config={"old_snapshot_threshold": "60min"})
    server.query("CREATE EXTENSION orochi")
    with closing(server.connect()) as session:
        create_table(session)
        ok(session, f"CREATE INDEX ON t USING columnstore ({INDEXED})")
        assert check(session) == []
        (found,) = findings(session, "columnstore indexes").values()
        assert "old_snapshot_threshold" in found.detail


# Functions


def test_functions_refuse_other_relations(session):
    ok(session, "CREATE TABLE t (id int PRIMARY KEY); CREATE VIEW v AS TABLE t; CREATE SEQUENCE s")
    for function in ("status", "refresh", "check"):
        for relation in ("t", "t_pkey", "v", "s"):
            error = perform(session, f"SELECT orochi.columnstore_{function}('{relation}')").error
            assert error == ("42809", None, f'"{relation}" is neither a columnstore index nor a table with one')
        assert perform(session, f"SELECT orochi.columnstore_{function}(1)").error[0] == "42P01"
    ok(session, "CREATE INDEX ON t USING columnstore (id); SET default_transaction_read_only = on")
    assert perform(session, "SELECT orochi.columnstore_refresh('t')").error[0] == "25006"
    check(session, columns="id")


def test_suitable_columns(session):
    table = '"A b"."T"'
    ok(session, f"""CREATE SCHEMA "A b"; CREATE TABLE {table} (gone int, {DEFINITION}, "Select" uuid, document jsonb, list int[], raw bytea, long text);
        ALTER TABLE {table} DROP gone; {insert(table)}; UPDATE {table} SET long = repeat('x', 300); ANALYZE {table}""")
    assert ok(session, "SELECT orochi.columnstore_columns(%s)", (table,)) == [("{id,n,amount,label,note,Select}",)]
    definition = f'CREATE INDEX CONCURRENTLY ON {table} USING columnstore ({INDEXED}, note, "Select")'
    assert ok(session, "SELECT orochi.columnstore_definition(%s)", (table,)) == [(definition,)]
    ok(session, definition)
    check_writes(session, table, f'{INDEXED}, note, "Select"')


def test_narrowest_columns_fit_first(session):
    ok(session, f"CREATE TABLE t ({', '.join(f't{n} text, i{n} int' for n in range(30))})")
    (columns,) = ok(session, "SELECT orochi.columnstore_columns('t')")[0]
    assert columns == "{t0,i0,t1," + ",".join(f"i{n}" for n in range(1, 30)) + "}"
    ok(session, "CREATE TABLE documents (body jsonb)")
    assert perform(session, "SELECT orochi.create_columnstore_index('documents')").error[0] == "55000"


@pytest.mark.parametrize("is_hypertable", [False, True], ids=["table", "hypertable"])
def test_create_columnstore_index(session, is_hypertable):
    create_table(session)
    if is_hypertable:
        ok(session, "SELECT orochi.create_hypertable('t', 'id', 10000, migrate_data => true)")
        await_older_snapshots(session)
    assert ok(session, "SELECT orochi.create_columnstore_index('t')") == [("t_id_n_amount_label_note_idx",)]
    assert check(session, columns=f"{INDEXED}, note") == [100]
    check_writes(session, columns=f"{INDEXED}, note")


# Damage


@pytest.fixture(scope="module")
def server_without_checksums(installation):
    server = Server(installation, config=NO_MAINTENANCE, name="damaged")
    try:
        without_checksums(server.init().start())
        yield server
    finally:
        server.destroy()


@pytest.fixture
def fragile(server_without_checksums):
    """A server whose files may be changed, with a covered table t whose stripe has several pages."""
    server = server_without_checksums
    server.wait_ready()
    with closing(server.connect()) as session:
        ok(session, "DROP TABLE IF EXISTS t")
        create_table(session)
        ok(session, "UPDATE t SET label = left(md5(id::text), 20)")
        ok(session, "VACUUM FULL t")
        await_older_snapshots(session)
        ok(session, f"CREATE INDEX t_cs ON t USING columnstore ({INDEXED})")
        cover(session)
    yield server
    assert not server.disasters()


def edit_file(server, relation, edit):
    """Restarts the server with a relation's file replaced by `edit(contents)`."""
    file = server.data / server.scalar("SELECT pg_relation_filepath(%s)", (relation,))
    server.stop()
    file.write_bytes(edit(file.read_bytes()))
    server.start()


def test_check_finds_other_values(fragile):
    label = fragile.scalar("SELECT label FROM t WHERE ctid = '(2,5)'").encode()
    edit_file(fragile, "t", lambda contents: contents.replace(label, b"x" * len(label)))
    assert fragile.query("SELECT * FROM orochi.columnstore_check('t')") == [("t_cs", "2", "the stripe has other values than the table")]
    with closing(fragile.connect()) as session:
        ok(session, "REINDEX INDEX t_cs")
        assert check(session) == [100]


def test_check_finds_missed_deletion(fragile):
    """Puts back the index's file from before a deletion."""
    fragile.query("CHECKPOINT")
    old = (fragile.data / fragile.scalar("SELECT pg_relation_filepath('t_cs')")).read_bytes()
    rows = int(fragile.scalar("SELECT count(*) FROM t WHERE ctid >= '(4,0)' AND ctid < '(5,0)'"))
    with closing(fragile.connect()) as session:
        ok(session, "DELETE FROM t WHERE ctid = '(4,1)'")
        cover(session)
    edit_file(fragile, "t_cs", lambda _: old)
    assert fragile.query("SELECT * FROM orochi.columnstore_check('t')") == [("t_cs", "4", f"the stripe has {rows} rows, but the table has {rows - 1}")]


def zeroed(block):
    return lambda contents: contents[:block * PAGE] + bytes(PAGE) + contents[(block + 1) * PAGE:]


def garbled(block, start):
    """Replaces a block's bytes from an offset on."""
    return lambda contents: contents[:block * PAGE + start] + random.Random(block).randbytes(PAGE - start) + contents[(block + 1) * PAGE:]


def truncated(blocks):
    return lambda contents: contents[:blocks * PAGE]


#: Block 0 is the metapage, block 1 the directory, and the stripe follows. The last two start with a tag of 8 bytes.
DAMAGE = {
    "zeroed_metapage": zeroed(0),
    "garbled_metapage": garbled(0, PAGE_HEADER),
    "garbled_metapage_runs": garbled(0, PAGE_HEADER + 8),
    "zeroed_directory": zeroed(1),
    "garbled_directory": garbled(1, PAGE_HEADER),
    "garbled_directory_entries": garbled(1, PAGE_HEADER + 8),
    "zeroed_stripe": zeroed(3),
    "garbled_stripe": garbled(3, PAGE_HEADER),
    "garbled_stripe_data": garbled(3, PAGE_HEADER + 8),
}
#: PostgreSQL cannot read these pages.
UNREADABLE = {"empty_file": truncated(0), "only_metapage": truncated(1), "half_of_stripe": truncated(4), "garbled_page_header": garbled(0, 0)}


@pytest.mark.gate
@pytest.mark.slow(unless="zeroed_directory")
@pytest.mark.parametrize("damage", DAMAGE)
def test_damage_is_reported(fragile, damage):
    expected = fragile.query(fingerprint())
    edit_file(fragile, "t_cs", DAMAGE[damage])
    with closing(fragile.connect()) as session:
        outcome = perform(session, fingerprint())
        assert outcome.error == ("XX002", None, 'columnstore index "t_cs" is corrupted'), outcome
        assert reference(session, fingerprint()) == expected
        problems = ok(session, "SELECT problem FROM orochi.columnstore_check('t')")
        assert problems and all("is corrupted" in problem for (problem,) in problems), problems
        # health() opens no stripe.
        if "stripe" not in damage:
            found = finding(session)
            assert found.status == "fail"
            found.repair(session)
        else:
            ok(session, "REINDEX INDEX t_cs")
        assert ok(session, fingerprint()) == expected
        assert check(session) == [100]


@pytest.mark.parametrize("damage", UNREADABLE)
def test_unreadable_page_is_reported(fragile, damage):
    """The error is PostgreSQL's own, as for any other index."""
    edit_file(fragile, "t_cs", UNREADABLE[damage])
    with closing(fragile.connect()) as session:
        outcome = perform(session, fingerprint())
        assert outcome.error and outcome.error[0] in ("XX001", "XX002"), outcome
        if "stripe" not in damage:
            finding(session).repair(session)
            assert check(session) == [100]


@pytest.mark.parametrize("damage", DAMAGE | UNREADABLE)
def test_damaged_index_can_be_rebuilt_and_dropped(fragile, damage):
    """Writes and refreshes may fail meanwhile, but no query returns wrong rows."""
    for repair in ("REINDEX INDEX CONCURRENTLY t_cs", "REINDEX TABLE t", "DROP INDEX CONCURRENTLY t_cs"):
        edit_file(fragile, "t_cs", (DAMAGE | UNREADABLE)[damage])
        with closing(fragile.connect()) as session:
            for statement in ("UPDATE t SET n = n + 1 WHERE id = 5", "VACUUM (INDEX_CLEANUP on) t", "SELECT orochi.columnstore_refresh('t')"):
                error = perform(session, statement).error
                assert error is None or error[0] in ("XX001", "XX002"), (statement, error)
                outcome = perform(session, fingerprint())
                assert outcome.rows == reference(session, fingerprint()) or outcome.error and outcome.error[0] in ("XX001", "XX002"), outcome
            ok(session, repair)
            write(session)
            compare(session, fingerprint())
            if repair.startswith("REINDEX"):
                await_older_snapshots(session)
                ok(session, "VACUUM (INDEX_CLEANUP on) t")
                ok(session, repair)
                assert check(session) == [100]


def test_flipped_bits_in_directory_entry(fragile):
    """The fields that a scan uses are damaged in turn, with some blocks stale."""
    with closing(fragile.connect()) as session:
        ok(session, "DELETE FROM t WHERE ctid = '(0,1)'")
        await_older_snapshots(session)
        ok(session, "VACUUM (INDEX_CLEANUP on) t")
        expected = reference(session, fingerprint())
    entry = PAGE + PAGE_HEADER + 8
    wrong = {}
    for offset in (0, 128, 136, 144, 168, 172, 176, 180, 192, 194, 196, 200):
        def flip(contents, at=entry + offset):
            return contents[:at] + bytes([contents[at] ^ 1]) + contents[at + 1:]
        edit_file(fragile, "t_cs", flip)
        with closing(fragile.connect()) as session:
            outcome = perform(session, fingerprint())
        if outcome.rows != expected and not (outcome.error and outcome.error[0] in ("XX001", "XX002")):
            wrong[offset] = str(outcome)
        edit_file(fragile, "t_cs", flip)
    assert wrong == {}
