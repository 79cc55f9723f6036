"""Continuous aggregates equal their queries during random writes, refreshes, compression, tiering, shard moves and kill -9."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg2
import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.rollups import DEFINITIONS, DISTRIBUTE, FILL, PATH, START, TABLE, create_all, difference
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

COMPARISONS, CRASHES = settings.size(50, 10_000), settings.size(1, 20)
#: SQLSTATE classes of lost connections, conflicts, busy objects and restarts.
TRANSIENT = ("08", "40", "53", "55", "57", "58")


def moment(choices):
    return f"{START} + interval '{choices.randrange(9000)} min'"


def write(choices):
    start, device = moment(choices), choices.randrange(7)
    some = f"at BETWEEN {start} AND {start} + interval '3 hours'"
    statements = choices.sample([
        f"INSERT INTO m SELECT {start} + i * interval '11 min', i % 7, i FROM generate_series(1, 12) i",
        # Races with the watermark.
        f"INSERT INTO m SELECT max(at) + interval '{choices.randrange(15)} min', {device}, 1 FROM m",
        f"UPDATE m SET v = v + 1 WHERE {some}",
        f"UPDATE m SET at = {moment(choices)} WHERE device = {device} AND {some}",
        f"DELETE FROM m WHERE {some}",
    ], 2)
    level = choices.choice(["READ COMMITTED", "REPEATABLE READ"])
    return f"BEGIN ISOLATION LEVEL {level}; {'; '.join(statements)}; SELECT pg_sleep(0.02); {'ROLLBACK' if choices.random() < 0.1 else 'COMMIT'}"


def refresh(choices):
    return f"CALL refresh_continuous_aggregate('{choices.choice(list(DEFINITIONS))}', {choices.choice(['NULL', moment(choices)])}, NULL)"


def tier(choices):
    table, target = choices.choice(["m", "m", "hourly"]), choices.choice(["hot", "warm", "cold"])
    return f"""SET lock_timeout = 200;
        SELECT move_chunk_to_tier(c, '{target}') FROM (SELECT show_local_chunks('{table}') OFFSET {choices.randrange(4)} LIMIT 1) s (c)"""


def move(choices):
    target = choices.randint(1, 3)
    return f"""SELECT move_shard('m', shard, {target}, wait => false) FROM shard_status('m') WHERE shard = {choices.randrange(3)} AND node <> {target}
        AND NOT EXISTS (SELECT FROM shard_moves() WHERE state NOT IN ('done', 'failed', 'cancelled'))"""


def compare(choices):
    return difference(choices.choice(list(DEFINITIONS)), where=choices.choice(["true", "true", f"b >= {moment(choices)}"]))


def act(action, pause, servers, choices, stop, counts):
    while not stop.is_set():
        try:
            with closing(choices.choice(servers).connect(options=PATH)) as session, session.cursor() as cursor:
                for _ in range(30):
                    cursor.execute(statement := action(choices))
                    assert action is not compare or not cursor.fetchall(), statement
                    counts[action.__name__] += 1
                    if stop.wait(pause):
                        break
        except psycopg2.Error as error:
            # A move can take a chunk away after it was listed.
            if error.pgcode and not error.pgcode.startswith(TRANSIENT) and action not in (tier, move):
                raise
            counts[f"{action.__name__} {error.pgcode}"] += 1
            stop.wait(0.2)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_never_differs(installation, size):
    with ExitStack() as stack:
        stack.callback((store := ObjectServer()).destroy)
        stack.callback((nodes := Cluster(installation, size, {**store.start().settings(), "max_worker_processes": 24})).destroy)
        with closing(nodes.start().connect(options=PATH)) as session:
            ok(session, f"{TABLE}; {DISTRIBUTE if size > 1 else ''}; {FILL}")
            create_all(session)
        stop, counts, choices = threading.Event(), Counter(), random.Random(settings.SEED)
        actors = [(write, 0.05), (write, 0.05), (refresh, 0.1), (refresh, 0.3), (tier, 0.5), (compare, 0), *[(move, 15)] * (size > 1)]
        pool = stack.enter_context(ThreadPoolExecutor(len(actors)))
        stack.callback(stop.set)
        running = [pool.submit(act, *actor, nodes.servers, random.Random(choices.random()), stop, counts) for actor in actors]
        for crashes_left in range(CRASHES, -1, -1):
            goal = {"compare": counts["compare"] + COMPARISONS // (CRASHES + 1) + 1, "write": counts["write"] + 5, "refresh": counts["refresh"] + 3}
            process.wait_until(lambda goal=goal: any(actor.done() for actor in running) or all(counts[name] >= goal[name] for name in goal),
                               500, "progress", 0.1)
            if crashes_left:
                (victim := choices.choice(nodes.servers)).crash()
                victim.start()
        stop.set()
        print(dict(counts))
        for actor in running:
            actor.result()
        assert not nodes.disasters()
