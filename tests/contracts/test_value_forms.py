"""Values give the same results in every form in which PostgreSQL hands them over: compressed, out of line, with a short header, missing from an old row."""

import os
import signal
import tarfile
import threading
from pathlib import Path

import pytest

from harness import settings
from harness.session import ok, perform
from harness.vectorized import configure

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="a heap takes values as they are"), pytest.mark.once]

#: Joins find as many pairs as the square of this.
ROWS = settings.size(1_300, 5_000)
#: What needs files, what several processes do, and what is done row by row.
WAYS = {
    "default": {},
    "files": {"work_mem": "'64kB'", "hash_mem_multiplier": 1, "max_parallel_workers_per_gather": 0},
    "workers": {"parallel_setup_cost": 0, "parallel_tuple_cost": 0, "min_parallel_table_scan_size": 0, "max_parallel_workers_per_gather": 2},
}

#: Texts that a heap compresses, stores elsewhere, or leaves as they are; many come several times.
MAKE = f"""
    CREATE FUNCTION wide(k int) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT CASE k % 7
        WHEN 0 THEN repeat(md5((k / 7 % 40)::text), 100) WHEN 1 THEN md5((k / 7 % 50)::text) WHEN 2 THEN repeat('ab', k % 3000) WHEN 3 THEN NULL
        WHEN 4 THEN repeat('ü ', 1500) || k % 9 WHEN 5 THEN (SELECT string_agg(md5((k / 7 % 30 * 1000 + g)::text), '') FROM generate_series(1, 150) g)
        ELSE repeat(md5(k::text), 70) END $$;
    CREATE TYPE pair AS (a int, b text);
    CREATE DOMAIN shape AS text CHECK (length(VALUE) >= 0);
    CREATE TABLE h AS SELECT k, wide(k) AS t, wide(k + 1)::varchar AS v, wide(k)::char(3000) AS c, wide(k + 2) COLLATE "C" AS s,
        convert_to(wide(k + 7), 'UTF8') AS b,
        CASE k % 5 WHEN 0 THEN repeat((10 + k % 80)::text, 2500)::numeric WHEN 1 THEN k % 100 / 7.0 WHEN 2 THEN NULL ELSE k % 100 END AS n,
        ARRAY[wide(k), 'x'] AS a, jsonb_build_object('k', wide(k)) AS j, (k % 3, wide(k))::pair AS p, wide(k)::shape AS d FROM generate_series(1, {ROWS}) k;
    ANALYZE h"""

#: Each for a table and for the same as a heap.
QUERIES = """
    SELECT k FROM {} WHERE t = repeat(md5('7'), 100) ORDER BY k;
    SELECT k FROM {} WHERE t LIKE md5('7') || '%' ORDER BY k;
    SELECT count(*) FROM {} WHERE t NOT LIKE '%a%';
    SELECT k FROM {} WHERE t IN (repeat(md5('7'), 100), repeat(md5('8'), 100), md5('9')) ORDER BY k;
    SELECT count(*), sum(k) FROM {} WHERE v <> repeat(md5('7'), 100);
    SELECT count(*), sum(k) FROM {} WHERE s > 'b' AND s < 'e';
    SELECT count(*), sum(k) FROM {} WHERE t >= repeat('ab', 1000);
    SELECT k FROM {} WHERE c = repeat(md5('7'), 93) || left(md5('7'), 24) ORDER BY k;
    SELECT k FROM {} WHERE b = convert_to(repeat(md5('7'), 100), 'UTF8') ORDER BY k;
    SELECT count(*), sum(k) FROM {} WHERE b > 'c';
    SELECT k FROM {} WHERE n = repeat('17', 2500)::numeric ORDER BY k;
    SELECT count(*), sum(k) FROM {} WHERE n > 1e500;
    SELECT count(DISTINCT t), count(DISTINCT v), count(DISTINCT c), count(DISTINCT s), count(DISTINCT b), count(DISTINCT n) FROM {};
    SELECT md5(t), count(*), sum(k) FROM {} GROUP BY t ORDER BY 1, 2, 3;
    SELECT md5(c), count(*) FROM {} GROUP BY c ORDER BY 1, 2;
    SELECT md5(b::text), md5(trim_scale(n)::text), count(*) FROM {} GROUP BY b, n ORDER BY 1, 2, 3;
    SELECT md5(t) FROM (SELECT DISTINCT t FROM {}) x ORDER BY 1;
    SELECT md5(min(t)), md5(max(t)), md5(min(s)), md5(max(s)), md5(min(c)), md5(max(v)), md5(max(d)) FROM {};
    SELECT md5(trim_scale(min(n))::text), md5(trim_scale(max(n))::text), md5(sum(n)::text), md5(avg(n)::text) FROM {};
    SELECT k % 3, md5(min(t)), md5(max(s)), md5(trim_scale(max(n))::text) FROM {} GROUP BY 1 ORDER BY 1;
    SELECT sum(length(t)), sum(octet_length(v)), sum(length(b)), sum(length(c)), sum(length(d)), sum(scale(n)) FROM {};
    SELECT sum(length(substr(t, 2, 3000))), sum(length(t || v)) FROM {};
    SELECT count(*), sum(x.k + y.k) FROM {} x JOIN {} y USING (t);
    SELECT count(*), sum(x.k + y.k) FROM {} x JOIN h y ON x.t = y.v;
    SELECT count(*), sum(x.k) FROM h x JOIN {} y ON x.b = y.b AND x.c = y.c;
    SELECT count(*) FROM {} x LEFT JOIN {} y ON x.n = y.n WHERE y.k IS NULL;
    SELECT count(*) FROM {} x WHERE NOT EXISTS (SELECT FROM {} y WHERE y.t = x.v);
    SELECT k, md5(t) FROM {} ORDER BY t DESC NULLS LAST, k LIMIT 30;
    SELECT k, md5(s) FROM {} ORDER BY s, k LIMIT 30;
    SELECT k, md5(n::text) FROM {} ORDER BY n DESC NULLS LAST, k LIMIT 30;
    SELECT DISTINCT ON (t) md5(t), k FROM {} ORDER BY t, k DESC;
    SELECT count(*) FROM (SELECT a FROM {} GROUP BY a) x;
    SELECT count(*) FROM (SELECT j FROM {} GROUP BY j) x;
    SELECT count(*) FROM (SELECT p FROM {} GROUP BY p) x;
    SELECT k FROM {} WHERE a = ARRAY[repeat(md5('7'), 100), 'x'] OR j ->> 'k' = repeat(md5('8'), 100) OR p = (1, repeat(md5('9'), 100))::pair ORDER BY k;
    SELECT md5(string_agg(x::text, ',' ORDER BY k)) FROM {} x"""


def check(session, table, heap="h", queries=QUERIES):
    """A table answers as a heap does, in every way."""
    queries = [query.strip() for query in queries.split(";\n")]
    expected = [ok(session, query.replace("{}", heap)) for query in queries]
    for way, values in WAYS.items():
        configure(session, values)
        for query, rows in zip(queries, expected, strict=True):
            assert ok(session, query.replace("{}", table)) == rows, f"{table}, {way}: {query}"
        for name in values:
            ok(session, f"RESET {name}")


def compressed(session, table, columns):
    """How many values of some columns are stored as PostgreSQL has compressed them. Batches have none such."""
    counts = ", ".join(f"count(pg_column_compression({column}))" for column in columns.split())
    ok(session, "SET orochi.enable_vectorized_execution = off")
    found = ok(session, f"SELECT {counts} FROM {table}")[0]
    ok(session, "RESET orochi.enable_vectorized_execution")
    return [int(count) for count in found]


@pytest.fixture(name="session")
def session_with_wide_values(server, database):
    """A session with a heap of wide values."""
    session = server.connect(database)
    ok(session, MAKE)
    yield session
    session.close()


@pytest.mark.slow
def test_rows_of_a_heap(session):
    """Rows that come from a heap, by each way there is, some of them still waiting for a stripe."""
    ok(session, "CREATE TABLE made USING columnar AS TABLE h")
    check(session, "made")
    ok(session, "CREATE TABLE filled (LIKE h) USING columnar; SET orochi.row_store_rows = 100")
    ok(session, "SELECT orochi.columnar_set_options('filled', bloom_filter => 't, b, n', order_by => 's')")
    ok(session, f"INSERT INTO filled SELECT * FROM h WHERE k <= {ROWS // 2}; INSERT INTO filled SELECT * FROM h WHERE k > {ROWS // 2}")
    ok(session, "ANALYZE filled")
    check(session, "filled")
    ok(session, "CREATE TABLE changed USING heap AS TABLE h; ALTER TABLE changed ALTER t SET STORAGE external, ALTER v SET STORAGE main")
    ok(session, "UPDATE changed SET t = t || '' WHERE k % 2 = 0")
    if session.server_version >= 150000:
        ok(session, "ALTER TABLE changed SET ACCESS METHOD columnar")
        check(session, "changed")


@pytest.mark.slow
def test_stripes_have_plain_values(session):
    """A stripe compresses by itself, and knows what values it has: a look-up reads a stripe only if the value may be there."""
    ok(session, "CREATE TABLE c (LIKE h) USING columnar; SELECT orochi.columnar_set_options('c', bloom_filter => 't', compression => 'lz4')")
    ok(session, "INSERT INTO c SELECT * FROM h")
    ok(session, "CALL orochi.columnar_compact('c')")
    assert min(compressed(session, "h", "t b n")) > 0 and compressed(session, "c", "t b n") == [0, 0, 0]
    for value in ("repeat(md5('no such'), 100)", "repeat('zz', 2000)"):
        plan = "\n".join(line for (line,) in ok(session, f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF) SELECT * FROM c WHERE t = {value}"))
        assert "Stripes Read: 0" in plan or "Stripes Skipped: 1" in plan, plan
    check(session, "c")


@pytest.mark.slow
def test_chunks(session):
    """Chunks that are compressed."""
    ok(session, "CREATE TABLE chunked (LIKE h, at timestamptz NOT NULL); SELECT orochi.create_hypertable('chunked', 'at', INTERVAL '1 day')")
    ok(session, "INSERT INTO chunked SELECT h.*, timestamptz '2024-01-01' + k % 3 * interval '1 day' FROM h")
    ok(session, "CREATE TABLE heap_of_chunks USING heap AS TABLE chunked")
    for (chunk,) in ok(session, "SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'chunked'::regclass"):
        ok(session, f"SELECT orochi.compress_chunk('{chunk}')")
    check(session, "chunked", "heap_of_chunks")


#: Makes the table that test_stripes_of_older_versions has as a file.
KEPT = 'k int, t text, word text, c char(2500), b bytea, n numeric, loose text COLLATE "C"'
KEPT_ROWS = """
    SELECT k, CASE WHEN k % 7 = 0 THEN 'short ' || k ELSE repeat('text ' || k || ';', 300) END, repeat('word ' || k % 20 || ';', 400),
        CASE WHEN k % 9 > 0 THEN 'c' || k % 100 END, convert_to(repeat('bytes ' || k % 300, 300), 'UTF8'), repeat((10 + k % 80)::text, 4000)::numeric,
        repeat(chr(97 + k % 26), 1000 + k % 1000) FROM generate_series(1, 1500) k"""
KEPT_QUERIES = """
    SELECT k FROM {} WHERE t = repeat('text 815;', 300);
    SELECT count(*) FROM {} WHERE t LIKE 'text 8%';
    SELECT k FROM {} WHERE t IN ('short 7', repeat('text 8;', 300)) ORDER BY k;
    SELECT count(*) FROM {} WHERE t > 'text 8';
    SELECT count(DISTINCT t), count(DISTINCT word), count(DISTINCT c), count(DISTINCT b), count(DISTINCT n), count(DISTINCT loose) FROM {};
    SELECT word, count(*), sum(k) FROM {} GROUP BY word ORDER BY word;
    SELECT count(*) FROM {} WHERE word = repeat('word 7;', 400);
    SELECT c, count(*) FROM {} WHERE c > 'c5' GROUP BY c ORDER BY c;
    SELECT count(*) FROM {} WHERE b = convert_to(repeat('bytes 7', 300), 'UTF8');
    SELECT k FROM {} WHERE n = repeat('17', 4000)::numeric ORDER BY k;
    SELECT md5(sum(n)::text), md5(max(n)::text) FROM {};
    SELECT count(*) FROM {} WHERE loose < 'f';
    SELECT md5(min(t)), md5(max(t)), md5(min(loose)), md5(max(loose)), md5(min(c)), md5(max(b::text)) FROM {};
    SELECT sum(length(t)), sum(length(word)), sum(length(b)) FROM {};
    SELECT count(*), sum(x.k) FROM {} x JOIN kept_heap y USING (t);
    SELECT count(*), sum(x.k) FROM {} x JOIN {} y ON x.word = y.word AND x.c = y.c;
    SELECT k, md5(loose) FROM {} ORDER BY loose DESC, k LIMIT 20;
    SELECT k, md5(t) FROM {} WHERE k % 3 = 0 ORDER BY t, k LIMIT 20;
    SELECT md5(string_agg(x::text, ',' ORDER BY k)) FROM {} x"""


@pytest.mark.slow
def test_stripes_of_older_versions(make_server):
    """Version 0.1.0 took compressed values into stripes as a heap had them. Its table, all of whose rows are frozen, takes the place of an empty one."""
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off"}, name="kept")
    server.query("CREATE EXTENSION orochi")
    server.query(f"CREATE TABLE kept ({KEPT}) USING columnar")
    server.query(f"CREATE TABLE kept_heap ({KEPT}); INSERT INTO kept_heap {KEPT_ROWS}")
    names = server.query("""SELECT pg_relation_filepath(c.oid), pg_relation_filepath(c.reltoastrelid), pg_relation_filepath(i.indexrelid)
        FROM pg_class c JOIN pg_index i ON i.indrelid = c.reltoastrelid WHERE c.oid = 'kept'::regclass""")[0]
    server.stop()
    with tarfile.open(Path(__file__).parent / "data" / "compressed-values-0.1.0.tar.xz") as files:
        for part, name in zip(("main", "companion", "index"), names, strict=True):
            (server.data / name).write_bytes(files.extractfile(part).read())
            for fork in ("_fsm", "_vm"):
                (server.data / (name + fork)).unlink(missing_ok=True)
    server.start()
    session = server.connect()
    assert compressed(session, "kept", "t word c b n loose") == [1286, 1500, 1334, 1500, 1500, 1500]
    check(session, "kept", "kept_heap", KEPT_QUERIES)
    # A stripe that is written anew has them as they are.
    ok(session, "DELETE FROM kept WHERE k % 3 = 1; DELETE FROM kept_heap WHERE k % 3 = 1")
    ok(session, "CALL orochi.columnar_compact('kept')")
    assert max(compressed(session, "kept", "t word c b n loose")) == 0
    check(session, "kept", "kept_heap", KEPT_QUERIES)
    session.close()


def test_rows_that_are_older_than_a_column(server, database):
    """What an old row has in a column that came later is known by the table that the row is of, and goes with the row."""
    session = server.connect(database)
    expected = [("1", "std", None), ("2", "std", None), ("3", "new", "5")]
    rows = "SELECT * FROM {} ORDER BY id"
    for method in ("heap", "columnar"):
        for waiting in (0, 1000):
            ok(session, f"SET orochi.row_store_rows = {waiting}; DROP TABLE IF EXISTS s, t, made, log")
            ok(session, f"CREATE TABLE s (id int) USING {method}; INSERT INTO s VALUES (1), (2)")
            ok(session, "ALTER TABLE s ADD v text NOT NULL DEFAULT 'std', ADD w int; INSERT INTO s VALUES (3, 'new', 5)")
            ok(session, "CREATE TABLE t (id int) USING columnar; INSERT INTO t VALUES (0); ALTER TABLE t ADD v text DEFAULT 'other', ADD w int DEFAULT 7")
            ok(session, "INSERT INTO t SELECT * FROM s; DELETE FROM t WHERE id = 0")
            ok(session, "CREATE TABLE made USING columnar AS TABLE s; ALTER TABLE made ADD x int DEFAULT 1")
            assert ok(session, rows.format("s")) == ok(session, rows.format("t")) == expected, (method, waiting)
            assert ok(session, "SELECT id, v, w FROM made WHERE x = 1 ORDER BY id") == expected
            whole = [("(1,std,)",), ("(2,std,)",), ("(3,new,5)",)]
            assert ok(session, "SELECT s FROM s ORDER BY id") == whole and ok(session, "SELECT (SELECT x FROM (SELECT s.*) x) FROM s ORDER BY id") == whole
            if method == "columnar":
                assert ok(session, "SELECT * FROM orochi.columnar_salvage(NULL::s) ORDER BY id") == expected
            ok(
                session,
                """CREATE TABLE log (what text, old text);
                CREATE OR REPLACE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
                    $$ BEGIN INSERT INTO log VALUES (TG_WHEN || TG_LEVEL, OLD::text); RETURN OLD; END $$;
                CREATE OR REPLACE FUNCTION note_all() RETURNS trigger LANGUAGE plpgsql AS
                    $$ BEGIN INSERT INTO log SELECT 'all', gone::text FROM gone; RETURN NULL; END $$;
                CREATE TRIGGER a BEFORE DELETE ON s FOR EACH ROW EXECUTE FUNCTION note();
                CREATE TRIGGER b AFTER DELETE ON s FOR EACH ROW EXECUTE FUNCTION note();
                CREATE TRIGGER c AFTER DELETE ON s REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION note_all()""",
            )
            ok(session, "BEGIN; DECLARE kept CURSOR WITH HOLD FOR TABLE s; COMMIT")
            assert sorted(ok(session, "FETCH ALL FROM kept")) == expected
            ok(session, "CLOSE kept")
            assert ok(session, "UPDATE s SET id = id WHERE id = 1 RETURNING *, s") == [("1", "std", None, "(1,std,)")]
            assert ok(session, "DELETE FROM s WHERE id < 3 AND id > 1 RETURNING *, s") == [("2", "std", None, "(2,std,)")]
            assert ok(session, "SELECT what, old FROM log ORDER BY what") == [("AFTERROW", "(2,std,)"), ("BEFOREROW", "(2,std,)"), ("all", "(2,std,)")]
    session.close()


#: Queries with subqueries that nobody needs or that no row asks for, and texts whose collation is unknown. `{}` is the schema.
UNASKED = (
    "SELECT (SELECT count(*) FROM {}.i WHERE i.t = o.t) FROM {}.o WHERE t = 'b'",
    "SELECT count(*) FROM {}.o WHERE t = 'b' AND n < (SELECT max(n) FROM {}.i WHERE i.t = o.t)",
    "SELECT count(*) FROM {}.o WHERE false AND n < (SELECT max(n) FROM {}.i WHERE i.n = o.n AND i.k > 1 / 0)",
    "SELECT count(*) FROM {}.o WHERE n < 0 AND n < (SELECT max(n) FROM {}.i WHERE i.n = o.n AND i.k > 1 / 0)",
    "SELECT count(*) FROM {}.o WHERE CASE WHEN false THEN n < (SELECT max(n) FROM {}.i WHERE i.n = o.n AND i.k = ANY ('x'::text::int[])) ELSE n = 1 END",
    "SELECT count(*) FROM {}.o WHERE n < 0 AND n < (SELECT max(n) FROM {}.i WHERE i.n = o.n AND i.k IS DISTINCT FROM current_setting('no.such')::int)",
    "SELECT count(*) FROM {}.o JOIN {}.i USING (t)",
    "SELECT count(*) FROM {}.o WHERE EXISTS (SELECT FROM {}.i WHERE i.t = o.t)",
    "SELECT count(*) FROM {}.o JOIN {}.i ON o.t = i.t AND false",
    "SELECT max(o.t || i.t) FROM {}.o JOIN {}.i USING (k) WHERE k < 9",
    "SELECT count(*) FROM {}.o JOIN {}.i USING (k) WHERE o.t = i.t",
    "SELECT o.k FROM {}.o JOIN {}.i USING (k) ORDER BY o.t || i.t, 1 LIMIT 3",
)


@pytest.mark.parametrize("compacted", [False, True], ids=["delta", "stripes"])
def test_errors_of_rewritten_queries(server, database, compacted):
    """A query is planned in other forms, too, and computed in another way; it raises what it raises of heaps, and nothing else."""
    session = server.connect(database)
    for schema, method in (("h", "heap"), ("c", "columnar")):
        ok(
            session,
            f"""CREATE SCHEMA {schema};
            CREATE TABLE {schema}.o (k int, n int, t text COLLATE "C") USING {method};
            CREATE TABLE {schema}.i (k int, n int, t text COLLATE "POSIX") USING {method};
            INSERT INTO {schema}.o SELECT g, g % 50, 'a' FROM generate_series(1, 3000) g;
            INSERT INTO {schema}.i SELECT * FROM {schema}.o;
            ANALYZE {schema}.o, {schema}.i""",
        )
    if compacted:
        for table in "c.o", "c.i":
            ok(session, f"CALL orochi.columnar_compact('{table}')")
    for query in UNASKED:
        for explain in ("", "EXPLAIN "):
            heap, other = (perform(session, explain + query.replace("{}", schema)) for schema in "hc")
            assert (heap.error, explain or heap.rows) == (other.error, explain or other.rows), f"{explain}{query}\n{heap}\n{other}"
    ok(session, "SET plan_cache_mode = force_generic_plan")
    for schema in "hc":
        ok(
            session,
            f"""PREPARE {schema} (int) AS SELECT count(*) FROM {schema}.o
            WHERE n < 0 AND n < (SELECT max(n) FROM {schema}.i WHERE i.n = o.n AND i.k > 10 / $1)""",
        )
        assert ok(session, f"EXECUTE {schema} (0)") == [("0",)], schema
    # A planner's error that is caught leaves the transaction as it was.
    ok(session, "BEGIN")
    ok(session, UNASKED[2].replace("{}", "c"))
    ok(session, "INSERT INTO c.o VALUES (-1)")
    ok(session, "COMMIT")
    assert ok(session, "SELECT count(*) FROM c.o WHERE k = -1") == [("1",)]
    session.close()


def used(pid):
    """Processor time that a process has taken, in seconds: how long something takes beside other work of the machine says little."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cpu_seconds(session, sql):
    """CPU time of a statement, which is rolled back."""
    ok(session, "BEGIN")
    start = used(session.get_backend_pid())
    ok(session, sql)
    seconds = used(session.get_backend_pid()) - start
    ok(session, "ROLLBACK")
    return seconds


def cancel_after(session, sql, seconds):
    """Cancels a statement after some processor time; how much it still took, or None if it had ended."""
    pid, noted = session.get_backend_pid(), []
    start, ended = used(pid), threading.Event()

    def wait():
        while used(pid) < start + seconds:
            if ended.wait(0.002):
                return
        noted.append(used(pid))
        # A cancel request would add the time that the postmaster takes to deliver this signal.
        os.kill(pid, signal.SIGINT)

    thread = threading.Thread(target=wait)
    thread.start()
    outcome = perform(session, sql)
    after = used(pid)
    ended.set()
    thread.join()
    assert outcome.error is None or outcome.error[0] == "57014", outcome
    return after - noted[0] if outcome.error else None


@pytest.mark.slow
@pytest.mark.deadline
def test_sorts_end_when_they_are_cancelled(server, database):
    """Sorting the rows of a stripe, and finding the first rows of many, look for a cancel all the time."""
    session = server.connect(database)
    count = settings.size(100_000, 900_000)
    has_icu = ok(session, "SELECT count(*) > 0 FROM pg_collation WHERE collname = 'und-x-icu'") == [("t",)]
    collation = "und-x-icu" if has_icu else "C"
    ok(
        session,
        f"""CREATE TABLE s (t text COLLATE "{collation}", k int) USING heap;
        INSERT INTO s SELECT repeat('same', 5) || md5(g::text), g FROM generate_series(1, {count}) g;
        CREATE TABLE c (LIKE s) USING columnar;
        SELECT orochi.columnar_set_options('c', order_by => 't, k');
        SET orochi.row_store_rows = 0; SET work_mem = '1GB'; SET max_parallel_workers_per_gather = 0;
        CREATE TABLE unsorted USING columnar AS TABLE s""",
    )
    for sql in (
        "INSERT INTO c SELECT * FROM s",
        f"SELECT count(*) FROM (SELECT * FROM unsorted ORDER BY t, k LIMIT {count - 1}) x",
        "SELECT count(*) FROM (SELECT DISTINCT ON (t) * FROM unsorted ORDER BY t, k) x",
    ):
        # After an overestimate, the statement would finish before most cancellations.
        whole = min(cpu_seconds(session, sql) for _ in range(2))
        took = [cancel_after(session, sql, whole * part / 10) for part in (1, 2, 3, 5, 6, 7, 8, 9)]
        took = [seconds for seconds in took if seconds is not None]
        # Freeing VectorTopN's rows takes about a twentieth of the statement's time. At full size tuplesort holds them, and frees them at once.
        assert len(took) > 2 and max(took) < whole / settings.size(5, 25), f"{sql}: {took} of {whole} s"
        assert sorted(took)[len(took) // 2] <= whole / settings.size(8, 50), f"{sql}: {took} of {whole} s"
    session.close()
