"""Three machines on loopback, each with a node and its neighbour's standby. They require SCRAM.

Each machine is a site of a network (distance.py). Clients connect directly, so they reach an isolated machine too.
"""

import functools
import re
import runpy
import signal
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg2

from . import distance, process
from .cluster import ScramServer
from .session import connect, ok

CONFIG = {"max_slot_wal_keep_size": "1GB", "shared_buffers": "32MB", "wal_retrieve_retry_interval": "500ms", "max_worker_processes": "16",
          "max_prepared_transactions": "100", "max_connections": "100"}
_HERE = Path(__file__).resolve().parent


@functools.cache
def _bundle():
    return runpy.run_path(str(_HERE.parents[1] / "bin/bundle.py"))["bundle"]()


def control_program(server):
    """A copy of orochi_ctl that the server's user can read."""
    program = server.root / "orochi_ctl"
    if not program.exists():
        program.write_bytes(_bundle())
    return program


def control(server, command, *arguments, check=True):
    """Runs orochi_ctl on the server's data directory."""
    program = control_program(server)
    options = ["-D", server.data, "--bindir", server.installation.bindir, *arguments]
    return process.run(["env", *server.variables, sys.executable, program, command, *options], server.root, check=check)


def create_standby(primary, standby, *arguments):
    control(standby, "create-standby", "--primary", f"host=127.0.0.1 port={primary.port} user=postgres", "--host", "127.0.0.1", "--port", standby.port,
            "--machine", standby.config["orochi.machine"], "--set", f"listen_addresses={standby.config['listen_addresses']}", *arguments)
    return standby


@contextmanager
def stopped(pids):
    try:
        for pid in pids:
            process.send(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            process.send(pid, signal.SIGCONT)


@contextmanager
def frozen(*servers):
    with stopped([server.postmaster.pid for server in servers]), stopped([pid for server in servers for pid in server.processes()]):
        yield


class _Server(ScramServer):
    def __init__(self, installation, config, node, machine, relayed):
        self.node, self.machine = node, machine
        own = {"orochi.machine": f"m{machine}", "listen_addresses": f"127.0.0.1,{distance.address(machine)}"}
        super().__init__(installation, {**CONFIG, **config, **own}, name=f"node{node}-m{machine}")
        self.store_passwords("postgres")
        # Machines manages the relays, which orochi_ctl uses too.
        self.network = None
        self.variables.append(f"PGHOSTADDR={distance.address(machine) if relayed else '127.0.0.1'}")

    def admit(self, roles):
        (self.data / "pg_hba.conf").write_text(f"host all,replication {roles} 127.0.0.0/8 scram-sha-256\n")

    def revive(self):
        """What the systemd unit does."""
        done = control(self, "prestart", check=False)
        with open(self.log_path, "a") as log:
            log.write(done.stderr)
        if done.returncode == 0:
            self._spawn()

    def raft_worker_errors(self):
        """Not the termination by a fast shutdown, or by the watchdog after a freeze."""
        log = self.log_text()
        for pid in re.findall(r'"orochi cluster" \(PID (\d+)\) exited with exit code 1', log):
            yield from re.findall(rf"\[{pid}\] (?:FATAL|ERROR):  (?!terminating .* due to administrator command).*", log)

    def status(self):
        """Port, role and whether all is well for each member; nothing while the server is down."""
        try:
            with closing(self.connect(name="'orochi admin'")) as session, session.cursor() as cursor:
                cursor.execute("SELECT port, role, failover_safe AND detail IS NULL FROM orochi.replication_status()")
                return cursor.fetchall()
        except psycopg2.Error:
            return []


class Machines:
    """A context manager, which starts the nodes and fails if any server has crashed."""

    def __init__(self, installation, config=None, relayed=True):
        self.primaries = [_Server(installation, config or {}, node, node, relayed) for node in (1, 2, 3)]
        self.servers = self.primaries + [_Server(installation, config or {}, node, node % 3 + 1, relayed) for node in (1, 2, 3)]
        self.network = distance.Network()

    def __enter__(self):
        try:
            for server in self.servers:
                self.network.add(server.port, server.machine, [site for site in distance.SITES if site != server.machine])
            for server in self.primaries:
                self.initialize(server).start().query("CREATE EXTENSION orochi")
            for server in self.primaries[1:]:
                self.primaries[0].query("SELECT orochi.add_node('127.0.0.1', %s)", (server.port,))
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, failure, *_):
        started = [server for server in self.servers if server.postmaster]
        problems = [problem for server in started for problem in server.disasters()]
        # A Raft worker that dies is restarted, which would show only as a slow failover.
        problems += [found for server in started for found in server.raft_worker_errors()]
        problems = [problem for problem in problems if self.is_unexpected(problem)]
        for server in started if failure or problems else ():
            print(f"--- {server.name} at port {server.port}\n{server.log_tail()}")
        for server in self.servers:
            server.destroy()
            self.network.remove(server.port)
        assert not problems, problems

    def initialize(self, primary):
        return primary.init()

    def clone(self, primary, standby):
        return create_standby(primary, standby)

    def add_standbys(self):
        for primary, standby in zip(self.primaries, self.servers[3:], strict=True):
            self.clone(primary, standby).start()
        self.settle()

    def is_unexpected(self, _problem):
        return True

    def on(self, machine):
        return [server for server in self.servers if server.machine == machine]

    def dsn(self, servers=None):
        """A connection string that leads to the first primary among the servers."""
        servers = servers or self.servers
        hosts, ports = ",".join("127.0.0.1" for _ in servers), ",".join(str(server.port) for server in servers)
        return f"host={hosts} port={ports} user=postgres password=postgres-password target_session_attrs=read-write connect_timeout=2"

    def query(self, sql, parameters=None):
        with closing(connect(self.dsn() + " connect_timeout=60")) as session:
            return ok(session, sql, parameters)

    def settle(self):
        """Starts what is down until all servers agree that every node can fail over, and notes the primaries."""
        def agreed():
            for server in self.servers:
                if not server.running():
                    server.revive()
            rows = self.servers[0].status()
            return [row[2] for row in rows] == ["t"] * 6 and all(server.status() == rows for server in self.servers[1:]) and rows

        by_port = {str(server.port): server for server in self.servers}
        self.primaries = [by_port[port] for port, role, _ in process.wait_until(agreed, 180, "every node can fail over", 0.3) if role == "primary"]

    @contextmanager
    def kill(self, machine):
        """The next `settle` starts it again."""
        with frozen(*self.on(machine)):
            for server in self.on(machine):
                server.crash()
        yield

    def freeze(self, machine):
        return frozen(*self.on(machine))

    def partition(self, machine):
        return stopped(self.network.relay_pids(source=machine, target=machine))

    def outbound_partition(self, machine):
        return stopped(self.network.relay_pids(source=machine))

    def inbound_partition(self, machine):
        return stopped(self.network.relay_pids(target=machine))
