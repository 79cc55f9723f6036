"""Random operations on a deployment with a bank workload. Afterwards, every restore point that backup list offers must restore.

The seed chooses the order. At the small size, each kind of repository gets half of the operations. OROCHI_OPERATIONS=drill,outage runs exactly those.
"""

import contextlib
import functools
import json
import os
import random
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_backup_generations import later, queued, switch_wal
from test_ctl_backup import (  # noqa: F401
    AUDIT,
    BANK,
    DATA,
    HISTORY,
    NO_RESTART,
    S3_SECRET,
    banking,
    deploy,
    deployment_guide,
    directory,
    network,
    points,
    renew,
    run,
    sql,
    store,
    together,
)
from test_deployment import await_health, package  # noqa: F401

from harness import process, settings

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
OPERATIONS = ("failover", "mistaken_promotion", "outage", "second_setup", "add_and_remove_machine", "split_shards", "drill", "restore", "expiry",
              "killed_command")
NEW_MACHINE = " --password-file password --tls-cert server.crt --tls-key server.key --tls-ca ca.crt --memory 256MB --timeout 180 --yes"
REWRITE_HISTORY = """BEGIN; CREATE TEMPORARY TABLE old AS TABLE history; TRUNCATE history; INSERT INTO history TABLE old; COMMIT"""


class Scenario:
    def __init__(self, network, store, directory, chance):  # noqa: F811
        self.machines = network.machines[:3]
        self.spare = network.machines[3]
        self.elsewhere = network.machines[4:8]
        self.store = store
        self.directory = directory
        self.chance = chance
        self.repository = f"--repository {directory}" if directory else "--repository s3://backups/orochi --options-file s3.conf"
        #: For each named point, the transfers that were visible before and after it was created.
        self.transfers = {}

    @functools.cached_property
    def help(self):
        return self.machines[0].run("orochi_ctl backup setup --help; orochi_ctl restore --help")

    def if_known(self, option):
        """So that the test can be tried on version 0.5.0."""
        return f" {option}" if option.split()[0] in self.help else ""

    @property
    def setup(self):
        return f"orochi_ctl backup setup {self.repository} --point-interval 1d --timeout 240{self.if_known('--wal-limit 64MB')}"

    def any_machine(self):
        return self.chance.choice(self.machines)

    def renew(self, *machines):
        renew(*machines)
        for machine in machines:
            machine.run("echo io-timeout=10 >> s3.conf")

    def start(self):
        """Returns the connection string."""
        options = NO_RESTART + " --set orochi.s3_ca_file=/srv/s3-ca.crt --set orochi.object_keep_minutes=0"
        server = deploy(self.machines, "Three nodes", options)
        for machine in self.machines:
            machine.run("echo io-timeout=10 >> s3.conf")
        sql(self.machines[0], BANK + HISTORY)
        if not self.directory:
            for name, value in {"access_key": "ACCESS_KEY", "secret_key": S3_SECRET, "endpoint": f"https://{self.store.host}", "bucket": "chunks"}.items():
                sql(self.machines[0], f"SELECT orochi.set_cluster_setting('orochi.s3_{name}', '{value}')")
        run(self.any_machine(), self.setup)
        return server

    def settle(self):
        """Afterwards each machine has its own node on the first port."""
        for node, primary in enumerate(await_health(self.machines[0]), 1):
            if not primary.endswith(":5432"):
                nodes = sorted({member["node"] for member in json.loads(self.machines[0].run("orochi_ctl status --json"))["members"]})
                run(self.machines[0], f"orochi_ctl switchover {nodes[node - 1]}")
                await_health(self.machines[0])

    def replace_cold_chunks(self):
        """The old objects are then needed only by the backups."""
        sql(self.machines[0], REWRITE_HISTORY)
        for machine in self.machines:
            sql(machine, "SELECT orochi.move_chunk_to_tier(chunk, 'cold') FROM orochi.show_chunks('history') chunk")

    def create_point(self, name):
        def visible():
            return set(sql(self.machines[0], "SELECT id FROM transfers").split())

        before = visible()
        run(self.any_machine(), f"orochi_ctl backup point {name} --timeout 240")
        self.transfers[name] = (before, visible())

    def failover(self):
        victim, survivor = self.chance.sample(self.machines, 2)
        victim.power_off()
        process.wait_until(lambda: sql(survivor, AUDIT, None) == "50000|0", 180, "the node has failed over", 1)
        victim.power_on()

    def mistaken_promotion(self):
        """The next switchover of that node would take the same timeline."""
        machine = self.any_machine()
        members = json.loads(machine.run("orochi_ctl status --json"))["members"]
        node = next(member["node"] for member in members if (member["host"], member["port"]) == (machine.host, 5433))
        machine.run("runuser -u postgres -- psql -X -p 5433 app -c 'SELECT pg_promote()'; sleep 10; systemctl restart orochi-5433")
        await_health(machine)
        run(machine, f"orochi_ctl switchover {node}")

    @contextlib.contextmanager
    def without_repository(self):
        if self.directory:
            self.directory.chmod(0)
            yield
            self.directory.chmod(0o700)
        else:
            self.store.run("kill -9 $(cat minio.pid)")
            yield
            self.store.run("sh start-minio")

    def outage(self):
        machine = self.any_machine()
        with self.without_repository():
            for _ in range(8):
                switch_wal(machine)
            sql(machine, f"SELECT FROM orochi.create_restore_point('outage_{len(self.transfers)}')")
            if self.if_known("--wal-limit"):
                process.wait_until(lambda: queued(machine) <= 4, 180, "the queue is within its limit", 1)

    def second_setup(self):
        run(self.any_machine(), "orochi_ctl backup disable --yes")
        for machine in self.machines:
            switch_wal(machine)
        if not self.directory:
            self.replace_cold_chunks()
        time.sleep(10)
        run(self.any_machine(), self.setup)

    def add_and_remove_machine(self):
        self.renew(self.spare)
        run(self.spare, deployment_guide("Adding a machine")[0] + " --memory 256MB --rebalance")
        self.create_point(f"four_nodes_{len(self.transfers)}")
        run(self.any_machine(), f"orochi_ctl remove {self.spare.host}")
        self.spare.power_off()

    def split_shards(self):
        """It includes the co-located history, whose chunks must be local meanwhile."""
        sql(self.machines[0], REWRITE_HISTORY)
        sql(self.any_machine(), "SELECT orochi.split_shards(table_name, 2 * shard_count) FROM orochi.distributed_tables WHERE table_name::text = 'transfers'")
        if not self.directory:
            self.replace_cold_chunks()

    def restore_elsewhere(self, point, options):
        """On machines without a route to the original. Returns them, and a command for each."""
        machines = self.elsewhere[:len(point["nodes"])]
        self.renew(*machines)
        for machine in machines:
            machine.run("; ".join(f"ip route add unreachable 10.0.0.{other.number}" for other in [*self.machines, self.spare]))
        hosts = ",".join(machine.host for machine in machines)
        return machines, f"orochi_ctl restore --point {shlex.quote(point['name'])} {self.repository} --machines {hosts}{NEW_MACHINE}{options}"

    def drill(self):
        """Also by an operator who forgets --copy."""
        point = points(self.machines[0])[-1]
        machines, command = self.restore_elsewhere(point, "")
        outputs = together(dict.fromkeys(machines, command), None)
        if not all("original is still running" in output for output in outputs):
            sql(machines[0], "UPDATE accounts SET balance = 0")
            run(machines[0], "orochi_ctl backup point drill --timeout 120", None)
        else:
            together(dict.fromkeys(machines, command + " --copy"))
            self.check_point(machines[0], point)
            sql(machines[0], "UPDATE accounts SET balance = 0; DROP TABLE history")
        for machine in machines:
            machine.power_off()

    def restore_command(self):
        candidates = [point for point in points(self.machines[0]) if len(point["nodes"]) == len(self.machines)]
        point = self.chance.choice(candidates)
        return point, f"orochi_ctl restore --point {shlex.quote(point['name'])} --yes --timeout 240"

    def restore(self):
        _, command = self.restore_command()
        together(dict.fromkeys(self.machines, command + " --start-over --delete-old-data"))

    def expiry(self):
        """One node loses its older backups, and then the time for earlier generations is up. So the points are checked first."""
        if self.if_known("--copy"):
            self.check_points(points(self.machines[0]))
        machine = self.any_machine()
        run(machine, "orochi_ctl backup now --full")
        stanza = machine.run(f"cd {DATA}/5432; od -An -N8 -tu8 global/pg_control")
        name = max(backup["stanza"] for backup in json.loads(machine.run("orochi_ctl backup list --json"))["backups"] if stanza in backup["stanza"])
        run(machine, f"""until runuser -u postgres -- pgbackrest --config={DATA}/shared/pgbackrest.conf --stanza={name} \
            {'' if self.directory else f'--repo1-storage-ca-file={DATA}/shared/repository-ca.crt'} \
            --repo1-retention-full-type=count --repo1-retention-full=1 expire; do sleep 1; done""")
        self.create_point(f"renewed_{len(self.transfers)}")
        assert "could not expire" not in run(self.machines[0], later(15, "orochi_ctl backup now"))

    def kill_after(self, machine, command, seconds):
        run(machine, f"timeout --foreground -s KILL {seconds:.1f} {command}", None)

    def killed_command(self):
        machine = self.any_machine()
        self.kill_after(machine, "orochi_ctl backup now --full", self.chance.uniform(1, 5))
        if self.chance.random() < 0.5:
            self.kill_after(machine, "orochi_ctl backup disable --yes", self.chance.uniform(0.5, 4))
            self.kill_after(machine, self.setup, self.chance.uniform(2, 15))
            run(machine, self.setup)
            return
        _, command = self.restore_command()
        with ThreadPoolExecutor() as pool:
            others = pool.submit(together, {other: command + " --start-over" for other in self.machines if other is not machine})
            self.kill_after(machine, command + " --start-over", self.chance.uniform(8, 40))
            run(machine, command)
            others.result()

    def check_point(self, machine, point):
        process.wait_until(lambda: sql(machine, "SELECT count(*) FROM accounts, transfers, history WHERE false", None) == "0", 60, "the tables are readable", 1)
        assert sql(machine, AUDIT) == "50000|0", point
        assert sql(machine, "SELECT count(*), sum(amount) FROM history") == "2000|2001000", point
        restored = set(sql(machine, "SELECT id FROM transfers").split())
        assert all(int(number) / 1e9 < point["time"] for number in restored), point
        if point["name"] in self.transfers:
            before, after = self.transfers[point["name"]]
            assert before <= restored <= after, point

    def check_all_points(self):
        offered = points(self.machines[0])
        assert list(self.transfers)[-1] in [point["name"] for point in offered]
        for machine in self.machines:
            machine.power_off()
        self.check_points(offered)

    def check_points(self, offered):
        """Does not wait for the standbys of each copy."""
        for point in offered:
            machines, command = self.restore_elsewhere(point, self.if_known("--copy"))
            with contextlib.ExitStack() as stack:
                restores = [stack.enter_context(machine.spawn(command)) for machine in machines]
                for machine in machines:
                    stack.callback(machine.power_off)
                with ThreadPoolExecutor(len(restores)) as pool:
                    failures = list(pool.map(functools.partial(await_data, machines), restores))
                assert not any(failures), "\n".join(failures)
                self.check_point(machines[0], point)
            print(f"{point['name']} has been restored")


def await_data(machines, restore):
    """Returns the output of a restore that has failed."""
    lines = []
    for line in restore.stdout:
        if "the restored data is available" in line:
            return ""
        lines.append(line)
    # The other commands would wait for this one.
    for machine in machines:
        machine.run("pkill -f 'orochi_ctl restore --poin[t]'", None)
    return "".join(lines) or "no output"


def choose_operations(kind):
    if chosen := os.environ.get("OROCHI_OPERATIONS"):
        return chosen.split(",")
    shuffled = random.Random(settings.SEED).sample(OPERATIONS, len(OPERATIONS))
    half = shuffled[kind == "minio"::2]
    return settings.size(half, random.Random(f"{settings.SEED} {kind}").sample(OPERATIONS, len(OPERATIONS)))


@pytest.mark.timeout(6 * settings.TIMEOUT)
@pytest.mark.parametrize("kind", ["directory", "minio"])
def test_every_offered_point_restores(network, store, directory, kind):  # noqa: F811
    scenario = Scenario(network, store, directory if kind == "directory" else None, random.Random(f"{settings.SEED} {kind} choices"))
    with banking(store, scenario.start()):
        for number, operation in enumerate(choose_operations(kind)):
            if kind == "minio":
                scenario.replace_cold_chunks()
            print(f"=== {time.strftime('%T')} {operation}")
            getattr(scenario, operation)()
            scenario.settle()
            scenario.create_point(f"after_{operation}_{number}")
    scenario.check_all_points()
