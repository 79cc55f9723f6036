"""Planning time of hypertables with few and with many chunks, and the memory that making them takes.

    make bench NAME=many-chunks SIZE=full

50 chunks and 5,000; at the small size 500. Each table has an index on (device, time desc). A session plans a query that needs 2 chunks, and an INSERT into the
newest, again and again: the median of the later times counts, and the first, for which the session has to read the catalog, is printed beside it. Exits with
1 if many chunks take more than 3 times as long as few, or if making them in one transaction, by migrate_data, takes more than 50 kB of the backend's memory for
each.
"""

import argparse
import re
import statistics
import sys

from harness import scratch, settings
from benches.storage.memory import Watch

FEW, MOST, LENGTH, RUNS = 50, 3.0, 10, 30
#: kB of memory for each chunk that a transaction makes.
MEMORY = 50
CONFIG = {"max_locks_per_transaction": "2048", "fsync": "off", "autovacuum": "off", "unix_socket_directories": "", "shared_buffers": "1GB"}
STATEMENTS = {"query of 2 chunks": "SELECT * FROM {} WHERE time >= 305 AND time < 315 AND device = 30", "INSERT into the newest": "INSERT INTO {} VALUES ({}, 1)"}


def make(cursor, chunks):
    """A hypertable with so many chunks, of a row each; the MB of memory that making them took."""
    cursor.execute(f"CREATE TABLE m{chunks} (time int NOT NULL, device int); INSERT INTO m{chunks} SELECT i * {LENGTH}, i FROM generate_series(0, {chunks - 1}) i")
    with Watch(cursor.connection.get_backend_pid()) as watch:
        cursor.execute(f"SELECT orochi.create_hypertable('m{chunks}', 'time', {LENGTH}, create_default_indexes => false, migrate_data => true)")
    cursor.execute(f"CREATE INDEX ON m{chunks} (device, time DESC); SELECT count(*) FROM orochi.show_chunks('m{chunks}')")
    if int(cursor.fetchone()[0]) != chunks:
        sys.exit("there are more or fewer chunks")
    return watch.anonymous


def planning(server, statement):
    """Milliseconds that planning a statement takes in a new session: the first time, and the median of the later ones."""
    connection, times = server.connect(), []
    with connection.cursor() as cursor:
        for _ in range(RUNS):
            cursor.execute(f"EXPLAIN (SUMMARY) {statement}")
            times.append(float(re.search(r"Planning Time: ([\d.]+)", "\n".join(line for line, in cursor.fetchall()))[1]))
    connection.close()
    return times[0], statistics.median(times[RUNS // 2:])


def main():
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--chunks", type=int, default=settings.size(500, 5_000))
    many = parser.parse_args().chunks
    with scratch.server_and_directory("chunks", CONFIG) as (server, _):
        with server.connect() as connection, connection.cursor() as cursor:
            make(cursor, FEW)
            taken = make(cursor, many)
        met = taken * 1024 <= many * MEMORY
        print(f"{many} chunks were made with {taken:.0f} MB of memory   bar: at most {MEMORY} kB for each{'' if met else '   MISSED'}", flush=True)
        for name, statement in STATEMENTS.items():
            few, more = (planning(server, statement.format(f"m{chunks}", chunks * LENGTH - 1)) for chunks in (FEW, many))
            good = more[1] <= few[1] * MOST
            met &= good
            print(f"{name:24} {FEW} chunks {few[1]:.3f} ms (first {few[0]:.1f}), {many} chunks {more[1]:.3f} ms (first {more[0]:.1f}), "
                  f"ratio {more[1] / few[1]:.2f}   bar: at most {MOST}{'' if good else '   MISSED'}", flush=True)
    sys.exit(0 if met else 1)


if __name__ == "__main__":
    main()
