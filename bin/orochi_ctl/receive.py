"""The command receive, which carries out a request of remote.py on this machine. Every request can be repeated."""

import argparse
import contextlib
import fcntl
import json
import os
import signal
import sys
import time
from pathlib import Path

from .common import Failure
from .credentials import admitted_hosts, bundle, password_file, stored_password
from .deployment import AUTHORITY, ETC, MANIFEST, PASSWORD_FILE, Deployment, Server
from .files import overwrite, sync, write
from .programs import Programs, lock
from .upgrade_versions import Installed, installed_versions

#: The end of its processes' cgroup. Without root, systemd cannot be asked for them.
BACKUP_SERVICE = "/orochi-backup.service"


def start_time(process: Path) -> float:
    """Of an entry in /proc, in seconds since the epoch."""
    ticks = int((process / "stat").read_text().rpartition(")")[2].split()[19])
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def is_backup_service(process: Path) -> bool:
    cgroups = (process / "cgroup").read_text().splitlines()
    return any(cgroup.endswith(BACKUP_SERVICE) for cgroup in cgroups) and b"\0backup\0run\0" in (process / "cmdline").read_bytes()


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

    def require_versions(self, postgres: str, orochi: str) -> None:
        installed = installed_versions(self.programs.bindir)
        if installed != Installed(postgres, orochi):
            raise Failure(f"this machine has {installed}, not {Installed(postgres, orochi)}")

    def renew_backup_service(self) -> None:
        """Ends the service if it was started before this program was installed. systemd starts it again."""
        installed_at = Path(sys.argv[0]).stat().st_ctime
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if is_backup_service(process) and start_time(process) <= installed_at:
                    os.kill(int(process.name), signal.SIGTERM)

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
