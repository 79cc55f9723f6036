"""The command line. A command's module is imported only when it runs, because prestart delays every server start."""

import argparse
import importlib
import json
import os
import re
import signal
import sys
from collections.abc import Callable
from datetime import datetime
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


def megabytes(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d*)([MGT])B", text)):
        raise argparse.ArgumentTypeError("expected a size such as 512MB or 16GB")
    return int(match[1]) << 10 * "MGT".index(match[2])


def days(text: str) -> int:
    if not 0 < int(text) <= 3650:
        raise argparse.ArgumentTypeError("expected 1 to 3650 days")
    return int(text)


def duration(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d{0,3})(s|min|h|d)", text)):
        raise argparse.ArgumentTypeError("expected a duration such as 30s, 5min, 12h or 7d")
    return int(match[1]) * {"s": 1, "min": 60, "h": 3600, "d": 86400}[match[2]]


def time_of_day(text: str) -> int:
    parsed = datetime.strptime(text, "%H:%M")
    return 3600 * parsed.hour + 60 * parsed.minute


def timestamp(text: str) -> float:
    """The time zone is required, because a guess could restore to after a mistake."""
    if not (match := re.fullmatch(r"(\d{4}-\d\d-\d\d[ T]\d\d:\d\d)(:\d\d(?:\.\d+)?)? ?(?:Z|UTC|([+-]\d\d):?(\d\d)?)", text)):
        raise argparse.ArgumentTypeError("expected a time with its zone, such as '2027-01-31 14:05 UTC' or '2027-01-31 15:05:30+01'")
    return datetime.fromisoformat(f"{match[1]}{match[3] or '+00'}:{match[4] or '00'}").timestamp() + float((match[2] or ":0")[1:])


def repository(text: str) -> str:
    if not re.fullmatch(r"(s3://[\w.-]+|/[\w.+@-]+)(/[\w.+@-]+)*/?", text, re.ASCII):
        raise argparse.ArgumentTypeError("expected s3://BUCKET/PATH or an absolute path, of letters, digits and the characters /._+@-")
    return text.removesuffix("/")


def add_setup_commands(add: AddCommand) -> None:
    init = add("init", "setup", "set up the first machine of a new cluster")
    init.add_argument("--machines", required=True, metavar="HOST,HOST,HOST", help="all machines, beginning with this one")
    init.add_argument("--layout", choices=["ring", "single"], default="ring",
                      help="ring (default): a node and a standby on each machine; single: one node, its standbys, and a witness on the last machine")
    init.add_argument("--database", default="app", help="the distributed database (default: %(default)s)")
    init.add_argument("--locale", default="C.UTF-8", help="as for initdb (default: %(default)s)")
    init.add_argument("--allow", action="append", metavar="CIDR", help="a network of the machines or their clients (default: the directly connected ones)")
    join = add("join", "setup", "set up another machine of the cluster, add one, or replace one")
    join.add_argument("member", metavar="HOST", help="a machine that is already set up")
    join.add_argument("--replace", metavar="HOST", help="take over the servers of this lost or running machine, and remove it")
    join.add_argument("--rebalance", action="store_true", help="then move shards to the new node (default: ask on a terminal)")
    for command, scope in (init, "all machines"), (join, "this machine"):
        command.add_argument("--host", help="this machine's name; a new one adds a machine (default: the known name with a local address)")
        command.add_argument("--port", type=int, default=5432, help="the port on all machines; a ring also uses the next (default: %(default)s)")
        command.add_argument("--password-file", type=Path, metavar="FILE", help="contains the superuser's password (default: prompt)")
        add_tls_options(command, required=False)
        command.add_argument("--data-root", type=path, help="parent of the data directories (default: /var/lib/postgresql/orochi)")
        command.add_argument("--memory", type=megabytes, metavar="SIZE", help="memory for all servers of this machine (default: RAM, or the cgroup's limit)")
        command.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help=f"a setting for {scope}")
        command.add_argument("--unset", type=str.lower, action="append", default=[], metavar="NAME", help="undo an earlier --set")
        command.add_argument("--nofailover", action="store_const", const=True, help="never promote a standby on this machine")
        command.add_argument("--failover", action="store_const", const=False, dest="nofailover", help="undo an earlier --nofailover")
        command.add_argument("--disable-debian-cluster", action="store_true", help="stop a Debian cluster that uses one of the ports; its data stays")
        add_step_options(command)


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


def add_tls_options(command: argparse.ArgumentParser, required: bool) -> None:
    command.add_argument("--tls-cert", type=path, required=required, metavar="FILE", help="this machine's certificate")
    command.add_argument("--tls-key", type=path, required=required, metavar="FILE", help="its private key")
    command.add_argument("--tls-ca", type=path, required=required, metavar="FILE", help="the authority that signs all machines' certificates")


def add_step_options(command: argparse.ArgumentParser) -> None:
    command.add_argument("--dry-run", action="store_true", help="make the checks and print the steps")
    command.add_argument("--timeout", type=seconds, default=600, metavar="SECONDS", help="how long to wait for each step (default: %(default)s)")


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


def add_repository_options(command: argparse.ArgumentParser, with_server: bool) -> None:
    command.add_argument("--repository", type=repository, metavar="LOCATION", help="s3://BUCKET/PATH, or a shared directory (default: that of backup setup)")
    command.add_argument("--options-file", type=path, metavar="FILE", help="options of pgBackRest as NAME=VALUE lines, such as the S3 endpoint and keys")
    if with_server:
        command.add_argument("-D", "--pgdata", dest="data", type=path, help="the data directory of a standalone server")
        command.add_argument("--unit", help="its systemd unit, such as postgresql@15-main")
        add_step_options(command)


def add_backup_commands(add: AddCommand) -> None:
    setup = add("backup setup", "backup_setup", "set up or change WAL archiving, backups and restore points on all machines")
    add_repository_options(setup, with_server=True)
    setup.add_argument("--database", help="a database of the standalone server that has the extension (default: postgres)")
    setup.add_argument("--keep-days", type=days, metavar="DAYS", help="how far back a restore can go (default: 14)")
    for name, subject, default in ("backup", "backups", "1d"), ("full", "full backups", "7d"), ("point", "restore points", "5min"):
        setup.add_argument(f"--{name}-interval", type=duration, metavar="DURATION", help=f"the time between {subject} (default: {default})")
    setup.add_argument("--start-at", type=time_of_day, metavar="HH:MM", help="when daily backups begin, in UTC (default: 02:00)")
    setup.add_argument("--force", action="store_true", help="accept an outage during the restart, as with restart --force")
    listing = add("backup list", "backup", "list the backups and restore points in the repository")
    add_repository_options(listing, with_server=False)
    listing.add_argument("--all", action="store_true", help="include all scheduled restore points")
    listing.add_argument("--json", action="store_true", help="print everything as JSON")
    verify = add("backup verify", "backup_verify", "prove that a restore works, by restoring each node into a scratch directory")
    verify.add_argument("--scratch", type=path, metavar="DIRECTORY", help="needs space for the largest node (default: the data directory's parent)")
    point = add("backup point", "backup", "create a named restore point, and wait until it is in the repository")
    point.add_argument("name", metavar="NAME")
    point.add_argument("--timeout", type=seconds, default=600, metavar="SECONDS", help="how long to wait (default: %(default)s)")
    add("backup now", "backup", "back up the primaries of this machine").add_argument("--full", action="store_true", help="copy unchanged files too")
    disable = add("backup disable", "backup_setup", "end backups and WAL archiving on all machines")
    prepare = add("backup prepare", "backup_setup", "used by backup setup: add this machine's primaries to the repository")
    prepare.add_argument("--check", action="store_true", help="fail unless the repository also has the nodes of this machine's standbys")
    add("backup run", "backup_service", "used by the unit orochi-backup: follow the schedule")
    add("backup pgbackrest-push", "repository", "used as archive_command").add_argument("file")
    restore = add("restore", "restore", "replace all data with that of a restore point; run it on all machines at the same time")
    for command in verify, restore:
        target = command.add_mutually_exclusive_group(required=command is restore)
        target.add_argument("--point", metavar="NAME", help="a restore point of backup list")
        target.add_argument("--time", type=timestamp, help="the latest restore point up to this time, such as '2027-01-31 14:05 UTC'")
        target.add_argument("--latest", action="store_true", help="the latest restore point")
    target.add_argument("--cancel", action="store_true", help="give up an unfinished restore, and start this machine's old servers")
    for command in disable, restore:
        command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    add_restore_options(restore)


def add_restore_options(restore: argparse.ArgumentParser) -> None:
    add_repository_options(restore, with_server=True)
    restore.add_argument("--machines", metavar="HOST,HOST,HOST", help="all machines of the restored cluster (default: those of the latest backup)")
    restore.add_argument("--delete-old-data", action="store_true", help="delete the old data before the download, instead of keeping it")
    restore.add_argument("--start-over", action="store_true", help="begin a new restore, although an earlier one has replaced the data")
    add_tls_options(restore, required=False)
    for name, kind in ("--host", str), ("--password-file", path), ("--data-root", path), ("--memory", megabytes):
        restore.add_argument(name, type=kind, help="as for join")
    restore.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="as for join")
    restore.add_argument("--disable-debian-cluster", action="store_true", help="as for join")
    restore.set_defaults(unset=[], nofailover=None, rebalance=False)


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
