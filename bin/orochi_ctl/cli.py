"""The command line. A command's module is imported only when it runs, because prestart delays every server start."""

import argparse
import importlib
import json
import os
import re
import signal
import sys
from pathlib import Path

from .arguments import AddCommand, add_step_options, add_tls_options, path, seconds, setting
from .cli_backup import add_backup_commands
from .cli_setup import add_setup_commands
from .common import Failure


def add_change_commands(add: AddCommand) -> None:
    remove = add("remove", "removal", "move the shards and standbys off a running or lost machine, and take it out of the cluster")
    remove.add_argument("machine", metavar="HOST", help="the machine")
    certificate = add("rotate-certificate", "rotation", "replace this machine's certificate, also with one of a new CA")
    add_tls_options(certificate, required=True)
    certificate.add_argument("--force", action="store_true", help="continue if other machines cannot be given the new CA, as when the old one has expired")
    password = add("rotate-password", "rotation", "change the superuser's password on all machines")
    password.add_argument("--password-file", type=Path, metavar="FILE", help="contains the new password (default: prompt)")
    for command in remove, certificate, password:
        add_step_options(command)


def add_upgrade_command(add: AddCommand) -> None:
    upgrade = add("upgrade", "upgrade", "upgrade the cluster to this program's PostgreSQL and Orochi; for a new major version, run it on all machines")
    upgrade.add_argument("--check", "--dry-run", action="store_true", help="change nothing, and report what would fail")
    upgrade.add_argument("--restart-only", action="store_true", help="within a major version: postpone the SQL updates, which cannot be undone")
    upgrade.add_argument("--link", action="store_true", help="major upgrade: link the data files instead of copying them")
    upgrade.add_argument("--yes", action="store_true", help="major upgrade: do not ask for confirmation")
    upgrade.add_argument("--cancel", action="store_true", help="start the old servers again after an unfinished major upgrade")
    upgrade.add_argument("--force", action="store_true", help="accept an outage, as with restart; with --cancel, declare that silent machines are lost")
    upgrade.add_argument("--timeout", type=seconds, default=600, metavar="SECONDS", help="how long to wait for each step (default: %(default)s)")


def add_cluster_commands(add: AddCommand) -> None:
    status = add("status", "operations", "list all servers; the exit status is 3 unless all are healthy and every node can fail over")
    status.add_argument("--json", action="store_true", help="print JSON")
    pause = add("pause", "operations", "suspend automatic failover for maintenance")
    resume = add("resume", "operations", "resume automatic failover")
    switchover = add("switchover", "operations", "promote a standby of a node")
    switchover.add_argument("node", type=int, nargs="?", help="the node (default: that of --to, or the only one)")
    switchover.add_argument("--to", metavar="STANDBY", help="its member number, HOST or HOST:PORT (default: the in-sync standby)")
    restart = add("restart", "restart", "restart all servers one at a time, with switchovers")
    restart.add_argument("--pending", action="store_true", help="only those in orochi.pending_restarts()")
    restart.add_argument("--force", action="store_true", help="accept an outage: skip unreachable servers, and restart primaries in place if necessary")
    add_step_options(restart)
    rebalance = add("rebalance", "rebalance", "move shards until all nodes have about the same amount of data")
    add_step_options(rebalance)
    connection = add("connection-string", "operations", "print the clients' connection string for the current machines")
    connection.add_argument("--ordered", action="store_true", help="omit load_balance_hosts, which needs libpq 16")
    for command in status, pause, resume, switchover, restart, rebalance:
        command.add_argument("-d", "--dbname", metavar="CONNINFO", help="a superuser's connection to any server (default: the cluster of init or join)")


def add_server_commands(add: AddCommand) -> None:
    create = add("create-standby", "standby", "register a standby and clone it from a node's primary")
    before = add("prestart", "prestart", "run before every start: rewinds or clones the server if it needs that")
    archive = add("archive-wal", "prestart", "archive the WAL files that prestart could not archive")
    provision = add("provision", "provision", "used by init, join and their units: create a data directory if it is missing")
    provision.add_argument("--first", action="store_true", help="it is the cluster's first server")
    add("receive", "receive", "used by the commands of other machines: apply a change to this one")
    for command in create, before, archive, provision:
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
        command = (backup if name.startswith("backup ") else commands).add_parser(name.removeprefix("backup "), help=description, description=description)
        command.add_argument("--bindir", type=path, default=program.parent, help="PostgreSQL's bin directory (default: this program's)")
        command.set_defaults(function=re.sub("[- ]", "_", name), module=module, program=program)
        return command

    add_setup_commands(add)
    add_change_commands(add)
    add_upgrade_command(add)
    add_cluster_commands(add)
    backup = commands.add_parser("backup", help="set up, list and verify backups").add_subparsers(required=True, metavar="COMMAND")
    add_backup_commands(add)
    add_server_commands(add)
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if "pgdata" in options and os.geteuid() == 0:
            raise Failure("run this command as the user of the PostgreSQL server, not as root")
        getattr(importlib.import_module(f".{options.module}", __package__), options.function)(options)
    except (Failure, OSError, json.JSONDecodeError, KeyboardInterrupt) as error:
        sys.exit(f"orochi_ctl: error: {str(error) or 'interrupted'}")
