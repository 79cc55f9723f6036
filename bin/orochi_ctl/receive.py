"""The command receive, which carries out a request of remote.py on this machine. Every request can be repeated."""

import argparse
import contextlib
import fcntl
import json
import os
import sys
from pathlib import Path

from .common import Failure
from .credentials import admitted_hosts, bundle, password_file, stored_password
from .deployment import AUTHORITY, ETC, MANIFEST, PASSWORD_FILE, Deployment, Server
from .files import overwrite, sync, write
from .programs import Programs, lock


class Receiver:
    def __init__(self, deployment: Deployment, programs: Programs) -> None:
        self.deployment, self.programs = deployment, programs
        self.servers = {server.address.port: server for server in deployment.servers()}

    def signal(self, server: Server, action: str) -> None:
        """Does nothing if the server is stopped."""
        with contextlib.suppress(Failure):
            self.programs.run("pg_ctl", action, "--no-wait", "-D", server.data)

    def store(self, files: dict[str, str]) -> None:
        self.deployment.shared.mkdir(exist_ok=True)
        sync(self.deployment.shared.parent)
        for name, text in files.items():
            write(self.deployment.shared / Path(name).name, text)

    def require_idle(self) -> None:
        """Fails while a command is changing the cluster from this machine."""
        os.close(lock(ETC))

    def admit(self, machine: str) -> None:
        overwrite(PASSWORD_FILE, password_file([*admitted_hosts(), machine], stored_password()))

    def forget(self, machine: str) -> None:
        if machine != self.deployment.host:
            overwrite(PASSWORD_FILE, password_file([host for host in admitted_hosts() if host != machine], stored_password()))

    def set_password(self, password: str | None) -> None:
        """None only tests that the file can be written."""
        overwrite(PASSWORD_FILE, password_file(admitted_hosts(), password or stored_password()))

    def trust(self, authorities: str, exclusively: bool) -> None:
        overwrite(AUTHORITY, bundle("" if exclusively else AUTHORITY.read_text(errors="replace"), authorities))
        self.reload()

    def reload(self) -> None:
        for server in self.servers.values():
            self.signal(server, "reload")

    def assign(self, port: int, node: int, released: int | None) -> None:
        """The server's unit runs provision, which follows the assignment."""
        server = self.servers[port]
        has_old_data = server.data.exists()
        write(server.assignment, json.dumps({"node": node, "has_old_data": has_old_data, "released": released}))
        if has_old_data:
            self.signal(server, "stop")

    def retire(self, port: int, stop: bool) -> None:
        write(self.servers[port].removal_marker, "")
        if stop:
            self.signal(self.servers[port], "stop")


def receive(options: argparse.Namespace) -> None:
    if os.geteuid() == 0:
        raise Failure("run this command as the user of the PostgreSQL server, not as root")
    receiver = Receiver(Deployment.load(), Programs(options.bindir))
    try:
        request = json.loads(bytes.fromhex(sys.stdin.read()))
        action = getattr(receiver, request["action"])
    except (ValueError, KeyError, AttributeError):
        raise Failure("unknown request: install the same version of Orochi on all machines") from None
    with MANIFEST.open() as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        action(**request["arguments"])
