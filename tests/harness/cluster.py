"""Several servers on loopback that are one cluster."""

from . import process
from .server import Server

#: Each server has a worker for the cluster beside those of its databases.
_CONFIG = {"max_prepared_transactions": "60", "max_worker_processes": "12", "shared_buffers": "32MB"}


class ScramServer(Server):
    """Requires SCRAM. Clients log in with the password `<role>-password`; the server's password file has only the superuser's."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.variables.append(f"PGPASSFILE={self.root / 'pgpass'}")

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


class Cluster:
    """Servers with the extension in one database each, which is distributed over them. Call `destroy`, or use it as a context manager."""

    def __init__(self, installation, size=3, config=None, database="postgres", scram=False, network=None):
        self.database = database
        kind = ScramServer if scram else Server
        self.servers = [kind(installation, name=f"node{number}", config={**_CONFIG, **(config or {})})
                        for number in range(1, size + 1)]
        self.network = network
        for server in self.servers if network else ():
            server.network, server.site = network, network.next_site()
        #: By which ports nodes know servers, if not by their own.
        self.ports = {}

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        problems = self.disasters()
        for server in self.servers if failure or problems else ():
            print(f"--- {server.name} at port {server.port}\n{server.log_tail()}")
        self.destroy()
        assert not problems, problems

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
