"""How machines read each other's journals during a restore or a major upgrade: as a file, through a PostgreSQL server."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from . import templates
from .account import as_server_user
from .client import Client
from .common import retry
from .deployment import CONFIG_FILE, USER, Deployment, environment_with, superuser_at
from .files import remove
from .ownership import check_stopped
from .programs import Programs
from .recovery import STOP_TIMEOUT, PrivateServer

#: Exists on every server, and is never the clients' database.
DATABASE = "template1"
#: The data directory of `JournalAccess.placeholder`.
PLACEHOLDER = "restore.placeholder"


class JournalAccess:
    def __init__(self, deployment: Deployment, password: str, bindir: Path) -> None:
        self.deployment = deployment
        self.password = password
        self.bindir = bindir
        programs = Programs(bindir, environment_with(deployment.libpq_variables() | {"PGPASSWORD": password}))
        self.client = Client(programs, superuser_at(deployment.topology.founder, DATABASE), [])

    @contextlib.contextmanager
    def placeholder(self) -> Iterator[None]:
        """While this machine has no server, an empty one serves the journal, with the cluster's TLS and password. It admits no clients."""
        topology = self.deployment.topology
        data = Path(self.deployment.data_root, PLACEHOLDER)
        programs = Programs(self.bindir, environment_with({}))
        rules = tuple(rule.replace("all,replication all", f"{DATABASE} {USER}") for rule in templates.access_rules(self.deployment))
        settings = {"listen_addresses": templates.server_settings(self.deployment)["listen_addresses"], "port": topology.port, "ssl": topology.tls,
                    "shared_preload_libraries": "", "shared_buffers": "16MB", "fsync": "off", "log_min_messages": "log"}
        retry("the programs of an earlier restore", STOP_TIMEOUT, lambda: check_stopped(data))
        with as_server_user():
            remove(data)
            programs.run("initdb", "-D", data, "-U", USER, "--pwfile=/dev/stdin", "--auth=scram-sha-256", "--no-sync", "--no-locale", "--encoding=UTF8",
                         stdin=self.password + "\n")
            server = PrivateServer(programs, data, CONFIG_FILE, settings, rules)
        try:
            server.await_ready()
            yield
        finally:
            with as_server_user():
                server.close()
                remove(data)
