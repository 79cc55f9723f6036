"""The CPU time of server processes, which other load on the machine hardly changes."""

import os
from pathlib import Path

from psycopg2.extensions import connection

from harness.session import ok

Rows = list[tuple[str, ...]]


def of_process(pid: int) -> float:
    """Seconds so far; 0 once the process has ended."""
    try:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9
    except FileNotFoundError:
        return 0.0


def measure(session: connection, statements: list[str]) -> tuple[float, list[Rows]]:
    """The seconds that a session's backend spends on some statements, and their rows."""
    before = of_process(session.info.backend_pid)
    results = [ok(session, statement) for statement in statements]
    return of_process(session.info.backend_pid) - before, results


def share_cpu(*sessions: connection) -> None:
    """Pins this process and the backends to one CPU, for times below a scheduler tick: the counter of a process lags while it runs."""
    cpu = {max(os.sched_getaffinity(0))}
    for pid in (0, *(session.info.backend_pid for session in sessions)):
        os.sched_setaffinity(pid, cpu)
