"""pgbench and a changing schema are mirrored while either side is killed. Every read must show a state that the source has committed."""

import contextlib
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from harness import process, settings
from harness.machines import Machines
from harness.mirrors import LARGE, Pair, source_server
from harness.session import perform

pytestmark = pytest.mark.slow

KILLS = settings.size(6, 50)
DOCUMENTS = "CREATE TABLE documents (id int PRIMARY KEY, v int, body text)"
#: Every transaction on these two tables also stores their checksum.
CHECKSUM = " + ".join(f"(SELECT coalesce(sum(hashtext(to_jsonb(r)::text)), 0) FROM {table} r)" for table in ("documents", "events"))
BALANCES = {"pgbench_accounts": "abalance", "pgbench_tellers": "tbalance", "pgbench_branches": "bbalance", "pgbench_history": "delta"}
READ = f"SELECT step, checksum = {CHECKSUM}, {', '.join(f'(SELECT coalesce(sum({c}), 0) FROM {t})' for t, c in BALANCES.items())} FROM state"


class Workload:
    def __init__(self, pair):
        self.pair, self.readers, self.chance = pair, [pair.server], random.Random(settings.SEED)
        self.stopping, self.states = threading.Event(), set()
        pair.source.run("pgbench", "-i", pair.dsn)
        pair.there(f"""ALTER TABLE pgbench_history REPLICA IDENTITY FULL; {DOCUMENTS};
            CREATE TABLE events (id int, at int, PRIMARY KEY (id, at)) PARTITION BY RANGE (at);
            CREATE TABLE state (step int PRIMARY KEY, checksum numeric); INSERT INTO state VALUES (0, 0)""")

    def pgbench(self):
        self.pair.source.run("pgbench", "-n", "-c2", "-R50", "-T2", self.pair.dsn, check=False)

    def write(self):
        n, other, part = self.chance.randrange(40), self.chance.randrange(40), self.chance.randrange(4)
        dml = [f"INSERT INTO documents (id, body) VALUES ({n}, {LARGE})", f"UPDATE documents SET v = {other} WHERE id % 4 = {part}",
               f"UPDATE documents SET id = {other} WHERE id = {n}", f"DELETE FROM documents WHERE id = {n}",
               f"INSERT INTO events SELECT generate_series(1, 9), {n}", f"UPDATE events SET at = {other} WHERE at = {n} AND id > {part}"]
        attach = f"CREATE TABLE e{part} (LIKE events); INSERT INTO e{part} VALUES (0, {part}0); ALTER TABLE events ATTACH PARTITION e{part}"
        ddl = [f"ALTER TABLE documents ADD c{part} int DEFAULT {n}", f"ALTER TABLE documents DROP c{part}", f"TRUNCATE e{part}", f"DROP TABLE e{part}",
               f"ALTER TABLE documents RENAME c{part} TO c{n % 4}", "ALTER TABLE documents ALTER v TYPE int USING v + 1",
               *[f"{attach} FOR VALUES FROM ({part}0) TO ({part + 1}0)"] * 3]
        statement = self.chance.choice(ddl if self.chance.random() < 0.1 else dml)
        with contextlib.closing(self.pair.source.connect()) as session:
            perform(session, f"{statement}; UPDATE state SET step = step + 1, checksum = {CHECKSUM}")

    def read(self):
        with contextlib.closing(self.chance.choice(self.readers).connect()) as session:
            outcome = perform(session, READ)
        if outcome.error:
            assert outcome.error[0][:2] in ("08", "40", "55", "57"), outcome
        else:
            ((step, matches, *sums),) = outcome.rows
            assert matches == "t" and len(set(sums)) == 1, outcome
            self.states.add((step, sums[0]))

    def repeat(self, action, pause):
        while not self.stopping.wait(pause):
            with contextlib.suppress(psycopg2.Error):
                action()

    def run(self, faults):
        self.pair.here("SET synchronous_commit = on; SELECT orochi.create_mirror('m', %s)", (self.pair.dsn,))
        with ThreadPoolExecutor(3) as pool:
            self.clients = [pool.submit(self.repeat, *client) for client in ((self.pgbench, 0.1), (self.write, 0.1), (self.read, 0.3))]
            try:
                for number, fault in enumerate(faults):
                    # The first faults hit the initial copy.
                    if number > 2:
                        self.await_progress()
                    time.sleep(self.chance.random())
                    fault()
                self.await_progress()
            finally:
                self.stopping.set()
                for client in self.clients:
                    client.result()
        self.pair.check("documents", "events", "state", *(f"(SELECT count(*), sum(hashtext(t::text)) FROM {table} t)" for table in BALANCES))
        self.pair.here("CALL orochi.verify_mirror('m')")
        print(f"{len(self.states)} distinct states were read, and {self.pair.status('changes')} changes applied")

    def await_progress(self):
        seen = len(self.states)
        process.wait_until(lambda: len(self.states) > seen + 1 or any(client.done() for client in self.clients), 180, "readers see new states")


def kill(server):
    server.crash()
    server.start()


def test_one_server(installation, make_server, copies):
    copies.append(source_server(installation))
    server = make_server(config={"orochi.mirror_copy_slice_mb": 1, "synchronous_commit": "off"})
    server.query("CREATE EXTENSION orochi")
    workload = Workload(pair := Pair(copies[0], "postgres", server, "postgres"))

    def add_standby():
        copies.append(server.replica())
        server.configure({"synchronous_standby_names": "*"})
        server.reload()

    def fail_over():
        server.crash()
        pair.server = copies[1]
        pair.server.query("SELECT pg_promote()")
        workload.readers = [pair.server]

    kills = itertools.islice(itertools.cycle([lambda: kill(server), lambda: kill(pair.source)]), KILLS)
    workload.run([*kills, add_standby, fail_over])


def test_three_nodes(installation, copies):
    copies.append(source_server(installation))
    with Machines(installation, {"orochi.mirror_copy_slice_mb": 1, "orochi.default_table_type": "single_shard"}, relayed=False) as machines:
        workload = Workload(pair := Pair(copies[0], "postgres", machines.primaries[0], "postgres"))
        pair.server.run("pgbench", "-i", "-Itp", pair.server.dsn() + " options=--default_table_access_method=columnar")
        pair.here(f"""{DOCUMENTS} USING columnar; CREATE TABLE events (id int, at int, PRIMARY KEY (id, at));
            SELECT orochi.create_distributed_table(t, k, 3) FROM unnest('{{pgbench_accounts,pgbench_history,documents,events}}'::regclass[],
                '{{aid,aid,id,id}}'::text[]) d (t, k);
            SELECT orochi.create_hypertable('events', 'at', 20), orochi.create_reference_table('pgbench_branches')""")
        workload.readers = machines.primaries[:]

        def fail_over():
            pair.server, workload.readers = machines.primaries[1], machines.primaries[1:]
            with machines.kill(1):
                workload.await_progress()

        victims = itertools.islice(itertools.cycle([*machines.primaries, pair.source, machines.primaries[0], pair.source]), KILLS)
        workload.run([*(lambda victim=victim: kill(victim) for victim in victims), machines.add_standbys, fail_over])


def test_isolated_primary_gives_up_the_slot(installation, pair):
    """It still reaches the source, but must neither acknowledge changes nor keep its successor out."""
    pair.there("CREATE TABLE t (id serial PRIMARY KEY)")
    with Machines(installation) as machines:
        machines.add_standbys()
        old, new = (Pair(pair.source, pair.source_database, server, "postgres") for server in machines.servers[::3])
        old.dsn += " hostaddr=127.0.0.1"
        old.create()
        with machines.partition(1):
            def is_promoted():
                pair.there("INSERT INTO t DEFAULT VALUES")
                with contextlib.suppress(psycopg2.Error):
                    return new.here("SELECT txid_current()")

            process.wait_until(is_promoted, 120, "the standby is promoted", 0.3)
            new.check("t")
            new.call("drop_mirror")
