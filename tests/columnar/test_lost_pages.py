"""The loss of any one page is reported, and the rest of the table can be salvaged."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import settings
from harness.damage import PAGE
from harness.health import findings
from harness.session import ok, perform, vacuum

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar storage")
HEAP_PAGE_ROWS = 291
STRIPE_ROWS = 1500
#: Stripes, a delete bitmap, single and bulk tombstones, lock tuples, row store rows, and a storage index with several leaves.
MIXED = [
    "CREATE TABLE t (id int, word text) USING columnar; SET orochi.row_store_rows = 0",
    f"INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, {STRIPE_ROWS}) i",
    "DELETE FROM t WHERE id % 50 = 0",
    "CALL orochi.columnar_compact('t')",
    f"INSERT INTO t SELECT i, md5(i::text) FROM generate_series(2001, 2000 + {STRIPE_ROWS}) i; RESET orochi.row_store_rows",
    "INSERT INTO t SELECT i, 'row' FROM generate_series(5001, 5600) i",
    "DELETE FROM t WHERE id BETWEEN 2100 AND 2900; UPDATE t SET word = 'new' WHERE id < 20",
]
FILES = """SELECT pg_relation_filepath(unnest(ARRAY[c.oid, reltoastrelid, indexrelid]))
    FROM pg_class c JOIN pg_index ON indrelid = reltoastrelid WHERE c.oid = %s::regclass"""
DAMAGE = {"zeroed": bytes(PAGE), "invalid": b"x" * PAGE}


@pytest.fixture(name="server")
def quiet_server(make_server):
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"})
    server.query("CREATE EXTENSION orochi")
    server.damaged = True
    return server


def files(server, table):
    """The files of the metapage, the storage relation and its index."""
    return [server.data / path for path, in server.query(FILES, (table,))]


def damaged_copies(server, places, damage):
    """Copies the files of table t once for each (file, page), and overwrites that page. Returns the names of the copies."""
    names = [f"t_{file}_{page}" for file, page in places]
    server.query(";".join(f"CREATE TABLE {name} (LIKE t) USING columnar" for name in names))
    original, *copies = (files(server, name) for name in ["t", *names])
    server.stop()
    for copy, (file, page) in zip(copies, places, strict=True):
        contents = [bytearray(path.read_bytes()) for path in original]
        contents[file][page * PAGE:(page + 1) * PAGE] = DAMAGE[damage]
        for path, content in zip(copy, contents, strict=True):
            path.write_bytes(content)
    server.start()
    return names


def pages_with(server, condition):
    storage = server.scalar("SELECT reltoastrelid::regclass FROM pg_class WHERE relname = 't'")
    return [(1, int(page)) for page, in server.query(f"SELECT DISTINCT (ctid::text::point)[0] FROM {storage} WHERE {condition} ORDER BY 1")]


@pytest.mark.parametrize("damage", ["zeroed", pytest.param("invalid", marks=pytest.mark.slow)])
def test_each_page_in_turn(server, damage):
    server.psql(";\n".join(MIXED))
    expected, in_use = set(server.query("TABLE t")), pages_with(server, "true")
    places = [(file, page) for file, path in enumerate(files(server, "t")) for page in range(path.stat().st_size // PAGE)]
    names = damaged_copies(server, places, damage)
    with contextlib.closing(server.connect()) as session:
        assert not ok(session, "SELECT * FROM orochi.columnar_check('t')")
        for name, place in zip(names, places, strict=True):
            # The first scan must not destroy the evidence.
            for scan in (perform(session, f"TABLE {name}") for _ in range(2)):
                if scan.error:
                    assert scan.error[0] in ("XX001", "XX002"), (name, scan)
                else:
                    assert set(scan.rows) <= expected and len(scan.rows) >= len(expected) - HEAP_PAGE_ROWS, name
            problems = ok(session, f"SELECT * FROM orochi.columnar_check('{name}')")
            saved = perform(session, f"SELECT * FROM orochi.columnar_salvage(NULL::{name})")
            assert saved.error is None, (name, saved)
            if place in in_use:
                assert problems and saved.notices and len(expected - set(saved.rows)) <= 2 * STRIPE_ROWS + HEAP_PAGE_ROWS, name
            else:
                assert sorted(saved.rows) == sorted(expected) and (problems or place[0] == 1), name
        assert {f"table public.t_{file}_{page}" for file, page in in_use} <= set(findings(session, "columnar table"))


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGE)
def test_large_stripe_survives_a_lost_page(server, damage):
    server.psql("""CREATE TABLE t (id int, word text) USING columnar; INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, 40000) i;
        CALL orochi.columnar_compact('t')""")
    contents, pages = "SELECT count(*), sum(hashtext(t::text)) FROM {} t", pages_with(server, "true")
    assert len(pages_with(server, "chunk_seq BETWEEN -(2 ^ 30) AND -1")) == 1
    expected = server.query(contents.format("t"))
    for name in damaged_copies(server, settings.size(pages[:2] + pages[-6:], pages), damage):
        assert server.query(contents.format(f"orochi.columnar_salvage(NULL::{name})")) == expected, name
    server.psql("DELETE FROM t WHERE id > 10; CALL orochi.columnar_compact('t')")
    assert not pages_with(server, "chunk_seq BETWEEN -(2 ^ 30) AND -1")


@pytest.mark.slow
def test_lost_descriptor_stays_visible(server):
    """Also when its page is reused, and after a REINDEX."""
    server.psql("""CREATE TABLE t (id int, word text) USING columnar; SET orochi.row_store_rows = 0;
        INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, 3000) i""")
    # The copy has a later relfrozenxid, so no row may stay unfrozen.
    with contextlib.closing(server.connect()) as session:
        vacuum(session, "FREEZE t")
    name, = damaged_copies(server, pages_with(server, "chunk_seq >= 0"), "zeroed")
    with contextlib.closing(server.connect()) as session:
        (storage,), = ok(session, f"SELECT reltoastrelid::regclass FROM pg_class WHERE relname = '{name}'")
        ok(session, f"VACUUM (TRUNCATE off) {storage}")
        ok(session, f"INSERT INTO {name} SELECT generate_series(1, 900)")
        for statement in (f"TABLE {name}", f"VACUUM FULL {name}"):
            assert "stripe descriptor is missing" in perform(session, statement).error[2]
        ok(session, f"REINDEX TABLE {storage}")
        assert "lost its stripe descriptor" in str(findings(session, "columnar table")[f"table public.{name}"].repair(session))
        ok(session, f"TRUNCATE {name}")
        assert not findings(session, "columnar table")


@pytest.mark.slow
def test_health_reports_what_queries_have_met(server):
    server.psql(";\n".join(MIXED))
    place = pages_with(server, "chunk_seq = -2147483647")[:1]
    for damage, check, kind in (("invalid", "damaged page", "relation"), ("zeroed", "columnar table", "table")):
        name, = damaged_copies(server, place, damage)
        with contextlib.closing(server.connect()) as session:
            assert perform(session, f"TABLE {name}").error[0] == "XX001"
            assert findings(session, check)[f"{kind} public.{name}"].status == "fail"
            ok(session, f"DROP TABLE {name}")
            assert not findings(session, check)


@pytest.mark.slow
def test_no_false_findings_during_writes(server):
    server.psql(";\n".join(MIXED))
    count, done = server.query("SELECT count(*) FROM t"), threading.Event()

    def repeat(*statements):
        with contextlib.closing(server.connect()) as session:
            while not done.is_set():
                for statement in statements:
                    ok(session, statement)

    with ThreadPoolExecutor() as pool, contextlib.closing(server.connect()) as session:
        others = [pool.submit(repeat, "UPDATE t SET id = id WHERE random() < 0.05", "BEGIN; DELETE FROM t WHERE id % 7 = 0; ROLLBACK"),
                  pool.submit(repeat, "CALL orochi.columnar_compact('t')", "VACUUM (INDEX_CLEANUP on, TRUNCATE off) t")]
        try:
            for _ in range(settings.size(60, 2000)):
                assert not ok(session, "SELECT * FROM orochi.columnar_check('t')")
                assert ok(session, "SELECT count(*) FROM orochi.columnar_salvage(NULL::t)") == count and not session.notices
        finally:
            done.set()
        for other in others:
            other.result()
