"""The servers that this machine backs up: those of its deployment, or one standalone server."""

import argparse
import contextlib
import fcntl
import hashlib
import json
import re
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from . import shared
from .backup_config import STATUS_FILE, BackupConfig
from .catalog import BACKUP_KEY, Catalog
from .client import QUERY_TIMEOUT, Client, with_options
from .common import Failure, Json, retry
from .configuration import RECOVERY_DEFAULTS, read_settings
from .credentials import admitted_hosts
from .deployment import MANIFEST, SOCKETS, USER, Deployment, address_of, environment_with
from .members import CLUSTER
from .programs import Programs
from .rejoin import CHECK_FENCE
from .repository import Repository, is_witness, local_socket, stanza_of

#: Settings in postgresql.auto.conf that belong to one server of a cluster, rather than to its node.
SERVER_SETTINGS = ("port", "listen_addresses", "primary_conninfo", "primary_slot_name", "synchronous_standby_names", "synchronized_standby_slots",
                   "orochi.advertise_host", "orochi.machine", "orochi.nofailover")
SECRET_SETTING = re.compile(r".*(secret|_key|token|password|passphrase_command|external_id)", re.IGNORECASE)
CONFIRM_TIMEOUT = 30
SUPERSEDED = "a restored copy of this node uses the repository: stop this server, or run backup disable and set up another repository"
#: Nothing on a standby.
PRIMARY_STATE = f"""{CHECK_FENCE}; SELECT json_build_object(
    'stanza', (SELECT 'orochi-' || mod(system_identifier + 18446744073709551616, 18446744073709551616) FROM pg_control_system()),
    'node', coalesce(pg_read_file('{CLUSTER}/peers.json', 0, 10000000, true)::json->'node', '1'),
    'major', current_setting('server_version_num')::int / 10000, 'is_archiving', current_setting('archive_command') ~ 'pgbackrest',
    'timeline', ('x' || timeline)::bit(32)::bigint, 'history', coalesce(pg_read_file('pg_wal/' || timeline || '.history', 0, 10000000, true), ''),
    'tablespaces', (SELECT coalesce(json_object_agg(oid, path), '{{}}') FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'),
    'backup_seconds', (SELECT max(extract(epoch FROM now() - backend_start))::int FROM pg_stat_activity
                       WHERE application_name = 'pgBackRest [backup]' AND backend_start < now() - interval '2 s'),
    'status', pg_read_file('{STATUS_FILE}', 0, 10000000, true),
    'points', (SELECT coalesce(json_object_agg(name, json_build_object('time', extract(epoch FROM created_at), 'lsn', lsn, 'file', wal_file)), '{{}}')
               FROM orochi.restore_points))
    FROM (SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) WHERE NOT pg_is_in_recovery()) wal (timeline)"""


@contextlib.contextmanager
def stanza_lock(stanza: str, wait: bool) -> Iterator[bool]:
    """Yields whether it has the lock. pgBackRest fails, rather than waits, if a stanza is backed up and annotated at once."""
    with (SOCKETS / f"{stanza}.lock").open("w") as file:
        is_locked = False
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
            is_locked = True
        yield is_locked


class Source:
    """Use it as the servers' user."""

    def __init__(self, config: BackupConfig, options: argparse.Namespace) -> None:
        if not (config.standalone or MANIFEST.exists()):
            raise Failure("this machine was not set up by init or join: for a standalone server, pass -D and --unit")
        self.config, self.programs = config, Programs(options.bindir, environment_with({}))
        self.deployment = None if config.standalone else Deployment.load()
        self.client = Client.of_deployment(self.deployment, options) if self.deployment else None
        if self.deployment:
            self.database, self.directories = self.deployment.topology.database, [server.data for server in self.deployment.servers()]
        else:
            self.database, self.directories = config.standalone.get("database", "postgres"), [Path(config.standalone["data"])]
            refuse_cluster_member(self.directories[0])

    def query(self, data: Path, sql: str, timeout: float | None = QUERY_TIMEOUT, /, **variables: object) -> Json:
        sockets, port = local_socket(data)
        server = with_options("", {"host": sockets, "port": port, "user": USER, "dbname": self.database, "application_name": "orochi admin"})
        return self.programs.query(server, sql, timeout, **variables)

    def on_first_node(self, sql: str, **variables: object) -> Json:
        if not self.client:
            return self.query(self.directories[0], sql, **variables)
        first = next(member for member in self.client.members() if member["role"] == "primary")
        return self.client.query(address_of(first), sql, QUERY_TIMEOUT, **variables)

    def node_directories(self) -> list[Path]:
        """Without witnesses, and servers that have not joined or have been removed."""
        return [data for data in self.directories if not self.deployment or (data / CLUSTER / "map.json").exists() and not is_witness(data)]

    def local_primaries(self) -> dict[Path, Json]:
        return {data: state for data in self.node_directories() if (state := self.query(data, PRIMARY_STATE))}

    def all_primaries(self) -> list[Json]:
        """The state of every node, in their order."""
        if not self.client:
            states = [self.query(self.directories[0], PRIMARY_STATE)]
        else:
            states = [self.client.query(address_of(member), PRIMARY_STATE) for member in self.client.members() if member["role"] == "primary"]
        if not all(states):
            raise Failure("a server that should be a primary is in recovery")
        return sorted(states, key=lambda state: state["node"])

    def nodes(self, data: Path) -> list[int]:
        members = json.loads((data / CLUSTER / "peers.json").read_text())["members"] if self.deployment else []
        return sorted(member["node"] for member in members if member["role"] == "primary") or [1]

    def describe(self, data: Path, state: Json) -> Json:
        """ALTER SYSTEM is not in the WAL, so the digest of its settings is part of it."""
        ignored = {*SERVER_SETTINGS, *RECOVERY_DEFAULTS, ""}
        settings = sorted((name, value) for _, name, value in read_settings(data / "postgresql.auto.conf") if name not in ignored)
        return {**{name: state[name] for name in ("node", "major", "timeline", "tablespaces")}, "database": self.database, "schedule": self.config.schedule(),
                "settings": hashlib.sha256(json.dumps(settings).encode()).hexdigest()[:8],
                "deployment": describe_deployment(self.deployment, data) if self.deployment else None}

    def back_up(self, data: Path, kind: str) -> None:
        """Also expires old backups.

        pgBackRest's locks are local, and a new primary deletes an unfinished backup. So a backup gets its annotation, without which it is
        never used, only if this server is still the primary afterwards.
        """
        with stanza_lock(stanza_of(data), wait=True):
            Repository().run_for(data, "stanza-create")
            # pgBackRest reads the timeline from the last checkpoint, which lags after a promotion.
            if not (state := self.query(data, f"CHECKPOINT; {PRIMARY_STATE}", None)):
                raise Failure(f"the server in {data} is no longer a primary")
            catalog = Catalog(Repository().stanzas())
            if catalog.is_superseded(state["stanza"], state["timeline"]):
                raise Failure(SUPERSEDED)
            if state["history"] and not any(backup.timeline == state["timeline"] for backup in catalog.backups_of(state["stanza"])):
                # The timeline may have begun before archiving did.
                Repository().run("archive-push", f"--stanza={state['stanza']}", f"{data}/pg_wal/{state['timeline']:08X}.history")
            stanza, description = state["stanza"], json.dumps(self.describe(data, state))
            has_base = (stanza, catalog.newest_label(stanza)) in catalog.by_label
            Repository().run_for(data, "backup", f"--type={kind if has_base else 'full'}")
            label = Catalog(Repository().stanzas()).newest_label(stanza)
            if retry("the server", CONFIRM_TIMEOUT, lambda: self.query(data, PRIMARY_STATE)).get("timeline") != state["timeline"]:
                raise Failure(f"the node has failed over during the backup {label}")
            Repository().run("annotate", f"--stanza={stanza}", f"--set={label}", f"--annotation={BACKUP_KEY}={description}")


def describe_deployment(deployment: Deployment, data: Path) -> Json:
    """The topology with the current machines, in the order of their nodes. It appears on a command line, so secret settings are null."""
    members = json.loads((data / CLUSTER / "peers.json").read_text())["members"]
    members.sort(key=lambda member: (member["port"], member["node"] is None, member["node"], member["member"]))
    hosts = [host for host in dict.fromkeys(member["host"] for member in members) if host in admitted_hosts()]
    topology = asdict(deployment.topology) | shared.load(deployment, shared.INIT_OPTIONS)
    return topology | {"machines": hosts, "settings": {name: None if SECRET_SETTING.fullmatch(name) else value for name, value in topology["settings"].items()}}


def refuse_cluster_member(data: Path) -> None:
    if (data / CLUSTER / "member.json").exists():
        raise Failure(f"the server in {data} belongs to a cluster that was set up by hand: see \"Backups without orochi_ctl\" in the manual")
