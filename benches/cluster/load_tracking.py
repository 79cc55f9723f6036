"""The servers' CPU time per statement with orochi.track_load on, relative to off.

    make bench NAME=load-tracking SIZE=full

Two pgbench clients work on 100,000 tenants, whose shards are all on node 1 of two. A prepared read on that node is the cheapest
statement that is tracked, and so the worst case. The same sessions run throughout. They are paused several times a second to
switch the setting, so that the machine's drift affects both sides alike. The figure is the median ratio of neighboring turns.
Exits with 1 if, at full size, a ratio is above the limit.
"""

import argparse
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from benches.common import figures
from harness import process, scratch, settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok

LIMIT = 1.02
TENANTS = 100_000
TURN_SECONDS = 0.1
CONFIG = {"shared_buffers": "256MB", "fsync": "off", "autovacuum": "off", "jit": "off", "max_wal_size": "8GB", "log_min_messages": "fatal"}
SCHEMA = f"""
    CREATE TABLE accounts (tenant int PRIMARY KEY, balance int) WITH (fillfactor = 50);
    CREATE TABLE history (tenant int, delta int);
    INSERT INTO accounts SELECT i, 0 FROM generate_series(1, {TENANTS}) i;
    SELECT orochi.create_distributed_table('accounts', 'tenant', 8), orochi.create_distributed_table('history', 'tenant', 8)
"""
READ = "SELECT balance FROM accounts WHERE tenant = :tenant;"
TRANSACTION = f"BEGIN; UPDATE accounts SET balance = balance + 1 WHERE tenant = :tenant; {READ} INSERT INTO history VALUES (:tenant, 1); END;"
#: The script, the protocol, and the node that the clients connect to.
WORKLOADS = {
    "read": (READ, "prepared", 1),
    "unprepared read": (READ, "simple", 1),
    "transaction": (TRANSACTION, "prepared", 1),
    "forwarded transaction": (TRANSACTION, "prepared", 2),
}
CLIENTS = "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgbench'"
BACKENDS = CLIENTS + " OR usename = 'orochi_node'"


@contextmanager
def paused_pgbench(server: Server, script: str, protocol: str) -> Iterator[subprocess.Popen[bytes]]:
    """Has run for long enough to have its plans."""
    file = server.root / "script.sql"
    file.write_text(f"\\set tenant random(1, {TENANTS})\n" + script.replace("; ", ";\n") + "\n")
    command = [server.installation.bindir / "pgbench", "-n", "-M", protocol, "-c", 2, "-T", 86_400, "-f", file, server.dsn()]
    with subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL) as pgbench:
        try:
            time.sleep(2)
            pgbench.send_signal(signal.SIGSTOP)
            yield pgbench
        finally:
            pgbench.kill()


def cpu_nanoseconds(backends: list[str]) -> int:
    total = 0
    for pid in backends:
        # A background worker may have closed its connection.
        with suppress(FileNotFoundError, ProcessLookupError):
            total += int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])
    return total


def measure(cluster: Cluster, name: str, pairs: int) -> list[float]:
    """The ratio of each pair of turns."""
    script, protocol, node = WORKLOADS[name]
    with ExitStack() as stack:
        sessions = [stack.enter_context(closing(server.connect())) for server in cluster.servers]
        process.wait_until(lambda: not any(ok(session, CLIENTS) for session in sessions), 60, "earlier sessions end")
        pgbench = stack.enter_context(paused_pgbench(cluster.servers[node - 1], script, protocol))
        backends = [pid for session in sessions for pid, in ok(session, BACKENDS)]

        def statements() -> float:
            return float(ok(sessions[0], "SELECT value FROM orochi.metrics() WHERE name = 'shards_accessed_total'")[0][0])

        def turn(value: str) -> float:
            for session in sessions:
                ok(session, f"ALTER SYSTEM SET orochi.track_load = {value}")
                ok(session, "SELECT pg_reload_conf()")
            process.wait_until(lambda: all(ok(session, "SHOW orochi.track_load") == [(value,)] for session in sessions), 10, "the reload", 0.002)
            statements_before, cpu_before = statements(), cpu_nanoseconds(backends)
            pgbench.send_signal(signal.SIGCONT)
            time.sleep(TURN_SECONDS)
            pgbench.send_signal(signal.SIGSTOP)
            count = statements() - statements_before
            return (cpu_nanoseconds(backends) - cpu_before) / count

        ratios = []
        for pair in range(pairs):
            costs = {value: turn(value) for value in (("on", "off") if pair % 2 else ("off", "on"))}
            ratios.append(costs["on"] / costs["off"])
        return ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=settings.size(5, 100), help="of turns, for each workload")
    parser.add_argument("--only", nargs="+", choices=list(WORKLOADS), default=list(WORKLOADS))
    arguments = parser.parse_args()
    missed = False
    with Cluster(scratch.installation(), size=2, config=CONFIG) as cluster:
        cluster.start().query("SELECT orochi.drain_node(2)")
        cluster.query(SCHEMA)
        cluster.query("VACUUM ANALYZE accounts")
        for name in arguments.only:
            ratios = measure(cluster, name, arguments.pairs)
            ratio = statistics.median(ratios)
            lower, _, upper = statistics.quantiles(ratios)
            # The usual 95% confidence interval of a median.
            error = 1.57 * (upper - lower) / len(ratios) ** 0.5
            figures.record(name, ratio, 1)
            missed |= ratio > LIMIT
            print(f"{name}: {ratio:.3f} ± {error:.3f} (limit {LIMIT})", flush=True)
    figures.save(arguments, missed)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
