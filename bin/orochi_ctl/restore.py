"""The command restore. restore_standalone.py and restore_cluster.py have its two forms."""

import argparse
from dataclasses import replace

from . import preflight, restore_cluster
from .account import as_server_user
from .backup_config import BackupConfig
from .common import Failure, say
from .files import remove
from .generations import generation_of_data
from .programs import run
from .progress import confirm
from .replacement import REPLACED_MARKER, REVIVED, Notes, local_directories
from .repository import Repository, check_pgbackrest
from .restore_journal import Journal
from .restore_standalone import StandaloneRestore
from .restore_target import History


def revive(config: BackupConfig, options: argparse.Namespace) -> None:
    """Lets the servers that a restore has left out start again."""
    summary = "This lets the servers that a restore has replaced start again, with their old data. The restored servers are not affected."
    if options.dry_run:
        print(summary)
        return
    confirm(summary, options)
    with as_server_user():
        for data in local_directories(config):
            if generation := generation_of_data(data):
                notes = Notes(Repository(), generation)
                if notes.has_expired():
                    raise Failure(f"the backups of {data} have expired: delete {REPLACED_MARKER} there, and archive_command in its postgresql.auto.conf")
                notes.decide(REVIVED)
            remove(data / REPLACED_MARKER)
    # The units of a deployment keep trying.
    if config.standalone:
        run("systemctl", "start", "--", config.standalone["unit"])
    say("the old servers can start again")


def cancel(earlier: BackupConfig | None, options: argparse.Namespace) -> None:
    journal = Journal.find()
    is_left_out = earlier and any((data / REPLACED_MARKER).exists() for data in local_directories(earlier))
    if earlier and is_left_out and not (journal and journal.is_open):
        revive(earlier, options)
    elif earlier and earlier.standalone:
        raise Failure("this machine has no unfinished restore")
    else:
        restore_cluster.cancel(options)


def check_destination(config: BackupConfig, earlier: BackupConfig | None, options: argparse.Namespace) -> None:
    is_backed_up = earlier and earlier.standalone.get("data") == config.standalone.get("data")
    if options.copy and is_backed_up:
        raise Failure("--copy would replace the data that this machine backs up: run it on other machines, or pass -D and --unit of another server")
    if earlier and not is_backed_up and not options.copy:
        raise Failure(f"this machine backs up {earlier.standalone['data']}: omit -D and --unit to replace that, or pass --copy")
    if not options.copy:
        with as_server_user():
            config.check_writable()


def restore(options: argparse.Namespace) -> None:
    preflight.check_system()
    earlier = BackupConfig.find()
    if options.cancel:
        cancel(earlier, options)
        return
    check_pgbackrest(options.bindir)
    config = BackupConfig.of_options(options, earlier)
    check_destination(config, earlier, options)
    history = History.read(config, earlier, options.generation)
    if history.backups and not (earlier and earlier.repository == config.repository):
        history.config = replace(config, **history.backups[-1].source["schedule"])
    if config.standalone:
        StandaloneRestore(history, options).run()
    else:
        restore_cluster.ClusterRestore(history, options).run()
