"""The options of backup and restore."""

import argparse

from .arguments import AddCommand, add_step_options, add_tls_options, days, duration, megabytes, path, repository, seconds, setting, time_of_day, timestamp
from .generations import INITIAL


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
    setup.add_argument("--wal-limit", type=megabytes, metavar="SIZE",
                       help="how much WAL a server keeps while archiving fails, before it discards some (default: a fifth of its volume)")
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
    add("backup check-start", "replacement", "used by the unit of a standalone server: fail if a restore elsewhere has replaced it")
    push = add("backup pgbackrest-push", "archive_push", "used as archive_command")
    push.add_argument("--generation", default=INITIAL)
    push.add_argument("file")
    restore = add("restore", "restore", "replace all data with that of a restore point, or create a copy; run it on all machines at the same time")
    for command in verify, restore:
        target = command.add_mutually_exclusive_group(required=command is restore)
        target.add_argument("--point", metavar="NAME", help="a restore point of backup list")
        target.add_argument("--time", type=timestamp, help="this moment on one node, else the latest restore point up to it: '2027-01-31 14:05 UTC'")
        target.add_argument("--latest", action="store_true", help="the latest restore point")
    target.add_argument("--cancel", action="store_true", help="give up a restore that is unfinished or left this machine out")
    for command in listing, verify, restore:
        command.add_argument("--generation", metavar="NAME", help="the history to use, with its ancestors (default: this machine's, or else the latest)")
    for command in disable, restore:
        command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    add_restore_options(restore)


def add_restore_options(restore: argparse.ArgumentParser) -> None:
    add_repository_options(restore, with_server=True)
    restore.add_argument("--machines", metavar="HOST,HOST,HOST", help="all machines of the restored cluster (default: those of the latest backup)")
    restore.add_argument("--copy", action="store_true", help="create a copy for a drill or for staging, which leaves the original and its backups alone")
    restore.add_argument("--delete-old-data", action="store_true", help="delete the old data; if space is short, as soon as the repository is verified")
    restore.add_argument("--start-over", action="store_true", help="begin a new restore, although an earlier one has replaced the data")
    add_tls_options(restore, required=False)
    for name, kind in ("--host", str), ("--password-file", path), ("--data-root", path), ("--memory", megabytes):
        restore.add_argument(name, type=kind, help="as for join")
    restore.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="as for join")
    restore.add_argument("--unset", type=str.lower, action="append", default=[], metavar="NAME", help="omit a setting of the original's init --set")
    restore.add_argument("--allow", action="append", metavar="CIDR", help="as for init (default: the original's networks)")
    restore.add_argument("--port", type=int, help="as for init (default: the original's port)")
    restore.add_argument("--no-tls", action="store_true", help="do without TLS, although the original has used it")
    restore.add_argument("--disable-debian-cluster", action="store_true", help="as for join")
    restore.set_defaults(nofailover=None, rebalance=False)
