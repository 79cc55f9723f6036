"""The command line. A command's module is imported only when it runs, because prestart delays every server start."""

import argparse
import importlib
import json
import os
import re
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from .common import Failure

#: Takes a command's name, its module and its description. The module has a function of that name.
AddCommand = Callable[[str, str, str], argparse.ArgumentParser]


def setting(text: str) -> tuple[str, str]:
    if not (match := re.fullmatch(r"([\w.]+)=(.*)", text)):
        raise argparse.ArgumentTypeError("expected NAME=VALUE")
    return match[1], match[2]


def path(text: str) -> Path:
    return Path(text).resolve()


def seconds(text: str) -> int:
    if not 0 < int(text) <= 1_000_000:
        raise argparse.ArgumentTypeError("expected 1 to 1000000 seconds")
    return int(text)


def add_server_commands(add: AddCommand) -> None:
    create = add("create-standby", "standby", "register a standby and clone it from a node's primary")
    before = add("prestart", "prestart", "run before every start: rewinds or clones the server if it needs that")
    archive = add("archive-wal", "prestart", "archive the WAL files that prestart could not archive")
    for command in create, before, archive:
        command.add_argument("-D", "--pgdata", type=path, required=True, help="the data directory")
    create.add_argument("--primary", required=True, metavar="CONNINFO", help="a superuser's connection to the distributed database on the primary")
    create.add_argument("--host", required=True, help="the address at which the other servers will reach the standby")
    create.add_argument("--port", required=True, type=int, help="its port")
    create.add_argument("--machine", default="", help="its orochi.machine (default: the host name)")
    create.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting that differs from the primary's")
    create.add_argument("-T", "--tablespace-mapping", action="append", default=[], metavar="OLD=NEW", help="as for pg_basebackup")
    create.add_argument("--waldir", help="as for pg_basebackup")
    create.add_argument("--config-file", type=path, help="the standby's own postgresql.conf, outside the data directory (default: copy the primary's)")
    create.add_argument("--nofailover", action="store_true", help="never promote this standby")
    for command in before, archive:
        command.add_argument("--config-file", type=path, help="postgresql.conf, if it is outside the data directory (default: that of the last start)")
        command.add_argument("--state-dir", type=path, help="a persistent directory for files that are set aside (default: the data directory's parent)")
        command.add_argument("--archive-timeout", type=seconds, default=15 if command is before else 3600, metavar="SECONDS",
                             help="limits each archive_command, and the time in which further ones start (default: %(default)s)")
    before.add_argument("--clone", action="store_true", help="replace a standby's data even if it seems usable")
    before.add_argument("--own-tablespaces", action="store_true", help="declare that no other server, running or stopped, uses its tablespace locations")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="orochi_ctl", description="Deploys and operates highly available Orochi clusters.")
    commands = parser.add_subparsers(required=True, dest="command", metavar="COMMAND")
    program = path(sys.argv[0])

    def add(name: str, module: str, description: str) -> argparse.ArgumentParser:
        command = commands.add_parser(name, help=description, description=description)
        command.add_argument("--bindir", type=path, default=program.parent, help="PostgreSQL's bin directory (default: this program's)")
        command.set_defaults(module=module, program=program)
        return command

    add_server_commands(add)
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if "pgdata" in options and os.geteuid() == 0:
            raise Failure("run this command as the user of the PostgreSQL server, not as root")
        getattr(importlib.import_module(f".{options.module}", __package__), options.command.replace("-", "_"))(options)
    except (Failure, OSError, json.JSONDecodeError, KeyboardInterrupt) as error:
        sys.exit(f"orochi_ctl: error: {str(error) or 'interrupted'}")
