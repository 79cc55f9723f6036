"""Another extension that scans a packed index gets all entries or an error."""

from contextlib import closing

import pytest

from harness import packed, process, settings
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar indexes")]

LIBRARY = """
#include "postgres.h"
#include "access/genam.h"
#include "access/table.h"
#include "catalog/index.h"
#include "fmgr.h"
#include "utils/snapmgr.h"

PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(entries);

Datum entries(PG_FUNCTION_ARGS) {
    Relation table = table_open(IndexGetRelation(PG_GETARG_OID(0), false), AccessShareLock);
    Relation index = index_open(PG_GETARG_OID(0), AccessShareLock);
#if PG_VERSION_NUM >= 180000
    IndexScanDesc scan = index_beginscan(table, index, GetActiveSnapshot(), NULL, 0, 0);
#else
    IndexScanDesc scan = index_beginscan(table, index, GetActiveSnapshot(), 0, 0);
#endif
    int count = 0;

    index_rescan(scan, NULL, 0, NULL, 0);
    while (index_getnext_tid(scan, ForwardScanDirection))
        count++;
    index_endscan(scan);
    index_close(index, AccessShareLock);
    table_close(table, AccessShareLock);
    PG_RETURN_INT32(count);
}
"""
COUNT = "SELECT entries('t_pkey')"


def test_index_scan_of_another_extension(make_server):
    server = make_server(name="readers")
    headers = server.scalar("SELECT setting FROM pg_config WHERE name = 'INCLUDEDIR-SERVER'")
    process.run(["cc", "-shared", "-fPIC", f"-I{headers}", "-xc", "-", "-o", "entries.so"], server.root, stdin=LIBRARY)
    server.psql(f"""CREATE EXTENSION orochi; CREATE FUNCTION entries(regclass) RETURNS int LANGUAGE c AS '{server.root}/entries.so';
        CREATE TABLE t (k int PRIMARY KEY, n int) USING columnar; CREATE INDEX ON t (n); INSERT INTO t SELECT i, i FROM generate_series(1, 3000) i""")
    failed_scan = "DO $$ BEGIN PERFORM 1 / (k - 5) FROM t WHERE k > 3; EXCEPTION WHEN division_by_zero THEN END $$"
    upsert = "INSERT INTO t VALUES (1, entries('t_pkey')) ON CONFLICT (k) DO UPDATE SET n = excluded.n RETURNING n"
    with closing(server.connect(options={"enable_seqscan": "off"})) as session:
        for statement in (COUNT, f"{COUNT} FROM t WHERE k = 7", f"{failed_scan}; {COUNT}", upsert):
            packed.pack(server, "postgres", "t")
            assert ok(session, statement) == [("3000",)], statement
            assert packed.total_size(session, "t_n_idx") <= 4 * 8192
    packed.pack(server, "postgres", "t")
    standby = server.replica()
    try:
        with closing(standby.connect(options={"enable_seqscan": "off"})) as session:
            assert perform(session, COUNT).error[0] == "40001"
            assert ok(session, "SELECT count(*) FROM t WHERE k > 0") == [("3000",)]
            server.query(f"{COUNT}; CREATE TABLE replayed ()")
            process.wait_until(lambda: not perform(session, "TABLE replayed").error, 30, "the standby replays")
            assert ok(session, COUNT) == [("3000",)]
    finally:
        standby.destroy()
