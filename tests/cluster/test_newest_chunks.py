"""Queries for the newest rows of a distributed hypertable read few chunks, and return what a plain table does."""

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ORDER = "ORDER BY at DESC, device"
NEWEST_FIRST = (
    *(f"SELECT * FROM {{0}} {ORDER} LIMIT {rows}" for rows in (0, 20, 21, 41, 1000, "5 OFFSET 18")),
    f"SELECT v FROM {{0}} WHERE v % 50 = 0 OR v < extract(year FROM now()) / 1000 {ORDER} LIMIT 4",
    f"SELECT at::text AS shown FROM {{0}}_view {ORDER} LIMIT 7",
    f"WITH r AS (SELECT * FROM {{0}} WHERE v > 3) SELECT * FROM r {ORDER} LIMIT 7",
    f"WITH r AS (SELECT * FROM {{0}} {ORDER} LIMIT 25) SELECT sum(v) FROM r WHERE device > 4",
    f"SELECT * FROM {{0}} JOIN kinds USING (device) {ORDER} LIMIT 9",
    f"SELECT * FROM {{0}} LEFT JOIN kinds USING (device) {ORDER} LIMIT 9",
)
OTHERS = (
    f"SELECT * FROM kinds LEFT JOIN {{0}} USING (device) {ORDER} LIMIT 4",
    f"SELECT a.device, b.at FROM {{0}} a LEFT JOIN {{0}} b ON a.device = b.device AND b.device > 1 {ORDER} LIMIT 4",
    f"SELECT at, count(*) OVER (PARTITION BY device) FROM {{0}} {ORDER} LIMIT 4",
    f"SELECT * FROM (SELECT * FROM {{0}} ORDER BY v LIMIT 30) s {ORDER} LIMIT 4",
    "SELECT at FROM {0} ORDER BY at DESC FETCH FIRST 3 ROWS WITH TIES",
    "SELECT at FROM {0} ORDER BY at LIMIT 3",
    "SELECT v FROM {0} ORDER BY v DESC LIMIT 3",
)


def test_against_a_plain_table(cluster):
    session = cluster.connect(options={"search_path": "newest"})
    ok(session, """CREATE SCHEMA newest;
        CREATE TABLE plain AS SELECT i % 10 AS device, timestamptz '2024-01-01' + i / 10 * interval '12 hours' AS at, i AS v FROM generate_series(0, 159) i;
        CREATE TABLE m (LIKE plain); SELECT orochi.create_distributed_table('m', 'device', 3); SELECT orochi.create_hypertable('m', 'at', interval '1 day');
        INSERT INTO m TABLE plain; CREATE VIEW m_view AS TABLE m; CREATE VIEW plain_view AS TABLE plain;
        CREATE TABLE kinds AS SELECT generate_series(7, 11) AS device; SELECT orochi.create_reference_table('kinds')""")
    for query in NEWEST_FIRST + OTHERS:
        assert ok(session, query.format("m")) == ok(session, query.format("plain")), query
        assert ("newest first" in str(ok(session, "EXPLAIN ANALYZE " + query.format("m")))) == (query in NEWEST_FIRST), query
    prepared = f"SELECT * FROM {{}} WHERE v < $1 {ORDER} LIMIT $2"
    ok(session, f"PREPARE m AS {prepared.format('m')}; PREPARE plain AS {prepared.format('plain')}")
    for rows in range(1, 50, 6):
        assert ok(session, f"EXECUTE m(155, {rows})") == ok(session, f"EXECUTE plain(155, {rows})")
    locked = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND relation IN (SELECT orochi.show_local_chunks('m'))"
    assert ok(session, f"SELECT * FROM m {ORDER} LIMIT 20; {locked}") == [("1",)]
    ok(session, "DROP SCHEMA newest CASCADE")
    session.close()
