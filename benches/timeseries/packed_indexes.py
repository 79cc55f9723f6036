"""Packed indexes: the size of a compressed chunk relative to its heap, and the time of lookups and upserts relative to dense indexes.

    make bench NAME=packed-indexes SIZE=full

A day of metrics with a primary key and the default index: 4.3 million rows, or 432,000 at the small size. Statements run in a PL/pgSQL loop, so no
round trip or commit hides the index. The size with random milliseconds in the timestamps is printed too. Exits with 1 above a limit.
"""

import sys
import time

from psycopg2.extensions import connection

from benches.storage import scans
from harness import packed, scratch, settings
from harness.session import ok

ITEMS, KEYS = settings.size(300, 3000), settings.size(2000, 20_000)
MAX_SIZE, MAX_TIME = 0.08, 3.0
STATEMENTS = {
    "lookup": "SELECT value INTO STRICT result FROM {} WHERE item = i AND at = t",
    "lookup of a missing key": "PERFORM FROM {} WHERE item = i AND at = t + interval '1 ms'",
    "upsert": "INSERT INTO {} VALUES (i, t, 0) ON CONFLICT (item, at) DO UPDATE SET value = 1",
    "upsert of a new key": "INSERT INTO {} VALUES (i, t + interval '1 ms', 0) ON CONFLICT (item, at) DO UPDATE SET value = 1",
}


def compress(session: connection, table: str, index_format: str, sample_time: str = packed.SAMPLE_TIME) -> float:
    """Creates a compressed chunk, and returns its size relative to the heap."""
    chunk = packed.create_metrics(session, table, ITEMS, time=sample_time)
    before = packed.total_size(session, chunk)
    ok(session, f"SELECT orochi.columnar_set_index_format('{table}', '{index_format}'); SELECT orochi.compress_chunk('{chunk}')")
    ok(session, f"VACUUM ANALYZE {table}")
    return packed.total_size(session, chunk) / before


def seconds(session: connection, statement: str, seed: float) -> float:
    ok(session, f"BEGIN; SELECT setseed({seed})")
    start = time.perf_counter()
    ok(session, f"""DO $$ DECLARE i bigint; m int; t timestamptz; result float8; BEGIN FOR n IN 1..{KEYS} LOOP
        i := 1 + floor(random() * {ITEMS}); m := floor(random() * 1440); t := {packed.SAMPLE_TIME}; {statement}; END LOOP; END $$""")
    elapsed = time.perf_counter() - start
    ok(session, "ROLLBACK")
    return elapsed


def main() -> None:
    bars = scans.Bars()
    with scratch.server_and_directory("packed_indexes", scans.CONFIG) as (server, _):
        session = server.connect(options={"plan_cache_mode": "force_generic_plan"})
        jittered = compress(session, "jittered", "packed", f"{packed.SAMPLE_TIME} + floor(random() * 1000) * interval '1 ms'")
        print(f"size relative to the heap: {compress(session, 'dense', 'dense'):.3f} with dense indexes, {jittered:.3f} with irregular timestamps")
        bars.check_value("size relative to the heap", compress(session, "packed", "packed"), MAX_SIZE)
        for name, statement in STATEMENTS.items():
            rounds = [[seconds(session, statement.format(table), seed / 10) for table in ("dense", "packed")] for seed in range(3)]
            dense, ours = map(min, zip(*rounds, strict=True))
            bars.check_value(f"{name}: {ours / KEYS * 1e6:.0f} us, relative to dense indexes", ours / dense, MAX_TIME)
    sys.exit(0 if bars.met else 1)


if __name__ == "__main__":
    main()
