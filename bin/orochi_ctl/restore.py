"""The command restore, and its form for a standalone server. restore_cluster.py has that for a deployment."""

import argparse
import os
from dataclasses import replace
from pathlib import Path

from . import backup_unit, preflight
from .account import as_server_user
from .backup_config import BackupConfig
from .backup_setup import archive_settings, check_unit, install_standalone
from .backup_source import Source, refuse_cluster_member
from .backup_verify import external_config_file
from .catalog import Catalog
from .common import Failure, retry, say
from .deployment import ETC
from .files import entries, remove, sync
from .ownership import check_stopped
from .programs import lock, run
from .progress import confirm
from .recovery import check_replaceable, check_space, check_version, discard_staged, kept_suffix, stage, staged
from .repository import check_pgbackrest
from .restore_cluster import ClusterRestore, cancel
from .setup import make_directory

DEPLOYMENT_OPTIONS = ("machines", "host", "password_file", "tls_cert", "tls_key", "tls_ca", "data_root", "memory", "set", "disable_debian_cluster",
                      "start_over")


def restore_standalone(config: BackupConfig, catalog: Catalog, options: argparse.Namespace) -> None:
    """The old server runs until the new data is ready. An interrupted command starts from the beginning."""
    def stop() -> None:
        say(f"stop {unit}")
        run("systemctl", "stop", "--", unit, *[backup_unit.UNIT.name] * backup_unit.UNIT.exists())
        check_stopped(data)

    if given := [name for name in DEPLOYMENT_OPTIONS if getattr(options, name)]:
        raise Failure(f"--{given[0].replace('_', '-')} does not apply to a standalone server")
    point, data, unit = catalog.choose(options.point, options.time), Path(config.standalone["data"]), config.standalone["unit"]
    backup, kept = catalog.backup_for(point.positions[0]), data.with_name(f"{data.name}.{kept_suffix()}")
    if backup.source["deployment"]:
        raise Failure("these are the backups of a deployment: omit -D and --unit")
    if entries(data) and not ((data / "PG_VERSION").exists() or (data / "base").is_dir() and (data / "pg_xact").is_dir()):
        raise Failure(f"{data} is not a data directory")
    config = replace(config, standalone=config.standalone | {"database": backup.source["database"]})
    check_version([backup], options.bindir)
    check_unit(unit)
    check_replaceable(data)
    refuse_cluster_member(data)
    config_file = external_config_file(data)
    if not (options.delete_old_data or staged(data).exists()):
        check_space(data.parent, backup.size, "pass --delete-old-data")
    summary = f"This returns to {point}, and undoes all later changes. No other copy of this server may be running.\n"
    summary += f"It stops {unit}, and " + (f"DELETES {data} first." if options.delete_old_data else f"moves {data} to {kept}.")
    if options.dry_run:
        return print(summary)
    confirm(summary, options)
    make_directory(ETC)
    lock(ETC)
    if options.delete_old_data:
        stop()
    with as_server_user():
        if options.delete_old_data and data.exists():
            remove(data.rename(kept))
        try:
            stage(config, point.positions[0], backup, data, config_file, options.bindir, archive_settings(options.program))
        except Failure:
            discard_staged(data)
            raise
    stop()
    with as_server_user():
        if os.path.lexists(data):
            say(f"the old data is in {data.rename(kept)}: delete it when you no longer need it")
        staged(data).rename(data)
        sync(data.parent)
    install_standalone(config, options)
    run("systemctl", "start", "--", unit)
    with as_server_user():
        retry(f"the server (see journalctl -u {unit})", options.timeout, Source(config, options).all_primaries)
    return say(f"the restore is complete: the data is at {point}")


def restore(options: argparse.Namespace) -> None:
    preflight.check_system()
    if options.cancel:
        return cancel(options)
    check_pgbackrest(options.bindir)
    earlier = BackupConfig.find()
    config = BackupConfig.of_options(options, earlier)
    if earlier and earlier.standalone.get("data") != config.standalone.get("data"):
        raise Failure(f"this machine backs up {earlier.standalone['data']}, and two copies of a server must not share a repository: omit -D and --unit")
    catalog = Catalog.read(config)
    if catalog.backups and not (earlier and earlier.repository == config.repository):
        config = replace(config, **catalog.backups[-1].source["schedule"])
    return restore_standalone(config, catalog, options) if config.standalone else ClusterRestore(config, catalog, options).run()
