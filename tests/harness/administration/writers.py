"""Writes during a step. They commute with it and with each other, so the twin can replay the committed ones afterwards."""

import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from ..session import perform
from .subject import CONFLICTS, KEYS, day

STATEMENTS = (
    "INSERT INTO {{table}} AS x (k, at, id, v, w) VALUES ({k}, '{at}', {id}, {v}, 0) ON CONFLICT (k, at, id) DO UPDATE SET v = x.v + 1",
    "INSERT INTO {{table}} (k, at, id, v, w) SELECT k, '{at}', {id}, {v}, 0 FROM generate_series(0, {k}) k ON CONFLICT DO NOTHING",
    "UPDATE {{table}} SET v = v + 1 WHERE id = {id} AND at >= '{start}'",
    "DELETE FROM {{table}} WHERE id = {id} AND k <= {k} AND at >= '{start}'",
)
IDS_PER_WRITER = 3


def _write(session, number, seed, table, weeks, stop):
    chance, log = random.Random(seed), []
    # The pauses grow, so that a slow step gets its locks and the CPU.
    while not log or not stop.wait(0.005 * 3 ** len(log)):
        statement = chance.choice(STATEMENTS).format(
            k=chance.randrange(KEYS), at=day(chance.choice(weeks), chance.randrange(7)), start=day(weeks[0]),
            id=number * IDS_PER_WRITER + chance.randrange(IDS_PER_WRITER), v=chance.randrange(50))
        log.append((statement, perform(session, statement.format(table=table))))
    return log


@contextlib.contextmanager
def writing(subject, sessions, counts):
    """Runs one writer in each session, with its own range of IDs."""
    before, stop = (subject.table, subject.schema, subject.distribution), threading.Event()
    with ThreadPoolExecutor() as pool:
        logs = [pool.submit(_write, session, number, subject.chance.random(), subject.table, subject.weeks[1:], stop)
                for number, session in enumerate(sessions)]
        try:
            yield
        finally:
            stop.set()
    # The name may have changed, or the table may have left the writer's node.
    expected = CONFLICTS if before == (subject.table, subject.schema, subject.distribution) else (*CONFLICTS, "42P01")
    for statement, outcome in (entry for log in logs for entry in log.result()):
        counts[f"write {outcome.error[0] if outcome.error else 'committed'}"] += 1
        if outcome.error:
            assert outcome.error[0] in expected, f"{statement}: {outcome}"
        else:
            replayed = perform(subject.twin, statement.format(table=subject.table))
            assert outcome.status == replayed.status, f"{statement}: {outcome}, but on the twin {replayed}"
