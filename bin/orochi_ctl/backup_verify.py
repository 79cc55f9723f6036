"""The command backup verify: restores each node into a scratch directory. It changes neither the cluster nor the repository."""

import argparse
from pathlib import Path

from .account import as_server_user
from .backup_config import BackupConfig
from .common import Failure, say
from .configuration import find_config_file
from .deployment import CONFIG_FILE, Deployment
from .files import empty, remove
from .programs import Instance, lock
from .progress import progress
from .recovery import DATABASES, Recovery, check_space, check_version
from .repository import Repository
from .restore_target import History

#: A prepared transaction can hold a lock, which nothing would release.
OBJECTS = """SET lock_timeout = '10s';
    SELECT $$SELECT json_build_object('count', count(*), 'damaged', count(*) FILTER (WHERE status <> 'ok'),
        'example', min(format('%s of %s is %s', key, chunk, status)) FILTER (WHERE status <> 'ok')) FROM orochi.verify_objects()$$
    FROM pg_extension WHERE extname = 'orochi' \\gexec"""


def external_config_file(data: Path) -> Path | None:
    """A standalone server's postgresql.conf, unless it is part of the backup."""
    file = find_config_file(data, data / "postmaster.opts")
    return None if file.is_relative_to(data) else file


def check_contents(recovery: Recovery) -> None:
    instance, node, count = recovery.instance, recovery.position.node, 0
    has_checksums = instance.control_data()["Data page checksum version"] != "0"
    if has_checksums:
        with progress(f"node {node}: check the page checksums"):
            instance.run("pg_checksums", "--check", "-D", instance.data)
    with progress(f"node {node}: start the server, and check its cold objects"), recovery.read_only_server() as server:
        for database in server.query("template1", DATABASES):
            objects = server.query(database, OBJECTS)
            if objects.get("damaged"):
                raise Failure(f"{objects['damaged']} cold objects of the database {database} on node {node} are unusable: {objects['example']}")
            count += objects.get("count", 0)
    say(f"node {node} is intact, with {count} cold objects" + ("" if has_checksums else "; it has no page checksums to check"))


def backup_verify(options: argparse.Namespace) -> None:
    with as_server_user():
        config = BackupConfig.load()
        history = History.read(config, config, options.generation)
        point = history.choose(options.point, options.time)
        backups = [history.catalog.backup_for(position) for position in point.positions]
        check_version(backups, options.bindir)
        data = Path(config.standalone["data"]) if config.standalone else Deployment.load().servers()[0].data
        config_file = external_config_file(data) if config.standalone else CONFIG_FILE
        scratch = (options.scratch or data.parent) / "orochi-verify.scratch"
        scratch.mkdir(exist_ok=True)
        lock(scratch)
        try:
            for position, backup in zip(point.positions, backups, strict=True):
                empty(scratch)
                check_space(scratch.parent, backup.size, "pass --scratch")
                (scratch / "data").mkdir()
                recovery = Recovery(Instance(scratch / "data", options.bindir), point, position, backup, config_file)
                recovery.download(Repository(), {oid: scratch / oid for oid in backup.source["tablespaces"]})
                recovery.replay()
                check_contents(recovery)
        finally:
            remove(scratch)
        say(f"{point} can be restored")
