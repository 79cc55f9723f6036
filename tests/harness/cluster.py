"""Several servers on loopback that are one cluster."""

from . import process
from .server import Server

#: Each server has a worker for the cluster beside those of its databases.
_CONFIG = {"max_prepared_transactions": "60", "max_worker_processes": "12", "shared_buffers": "32MB"}


class ScramServer(Server):
    """Requires SCRAM. Clients log in with the password `<role>-password`; the server's password file has only the superuser's."""

    def init(self):
        super().init()
        self.run("postgres", "--single", "-D", self.data, "-c", "shared_preload_libraries=", "postgres",
                 stdin="ALTER ROLE postgres PASSWORD 'postgres-password'\n")
        self.admit("all")
        self.store_passwords("postgres")
        return self

    def admit(self, roles):
        """Writes pg_hba.conf, which applies from the next start or reload."""
        (self.data / "pg_hba.conf").write_text(f"host all {roles} 127.0.0.1/32 scram-sha-256\n")

    def store_passwords(self, *roles):
        """Writes the password file for the server's own connections."""
        file = self.root / "pgpass"
        file.write_text("".join(f"*:*:*:{role}:{role}-password\n" for role in roles))
        file.chmod(0o600)
        process.give_away(file)

    def dsn(self, database="postgres", user="postgres"):
        return f"{super().dsn(database, user)} password={user}-password"

    def _spawn(self):
        command = ["env", f"PGPASSFILE={self.root / 'pgpass'}", self.installation.bindir / "postgres", "-D", self.data, "-p", self.port]
        with open(self.log_path, "ab") as log:
            self.postmaster = process.spawn(command, self.root, log, self.address_space)


class Cluster:
    """Servers with the extension in one database each, which is distributed over them. `destroy` has to be called."""

    def __init__(self, installation, size=3, config=None, database="postgres", scram=False):
        self.database = database
        kind = ScramServer if scram else Server
        self.servers = [kind(installation, name=f"node{number}", config={**_CONFIG, **(config or {})})
                        for number in range(1, size + 1)]
        #: By which ports nodes know servers, if not by their own.
        self.ports = {}

    def start(self):
        """Starts the servers and makes them a cluster."""
        for server in self.servers:
            server.init().start()
            if self.database != "postgres":
                server.query(f'CREATE DATABASE "{self.database}" TEMPLATE template0')
            server.query("CREATE EXTENSION orochi", database=self.database)
        first = self.servers[0]
        for other in self.servers[1:]:
            first.query("SELECT orochi.add_node('127.0.0.1', %s)", (self.ports.get(other, other.port),), self.database)
        return self

    def connect(self, node=1, **options):
        """A connection to a node, counted from 1."""
        return self.servers[node - 1].connect(self.database, **options)

    def query(self, sql, parameters=None, node=1):
        """Rows of one statement on a connection of its own to a node."""
        return self.servers[node - 1].query(sql, parameters, self.database)

    def scalar(self, sql, parameters=None, node=1):
        """The first column of the first row."""
        return self.query(sql, parameters, node)[0][0]

    def disasters(self):
        """Crashes and failed assertions that the servers have logged since the last call."""
        return [f"{server.name}: {found}" for server in self.servers for found in server.disasters()]

    def destroy(self):
        """Ends every server and removes every trace."""
        for server in self.servers:
            server.destroy()
