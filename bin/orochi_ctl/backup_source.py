"""The servers that this machine backs up: those of its deployment, or one server that was set up by hand."""

import argparse
import contextlib
import fcntl
import hashlib
import json
import pwd
import re
import time
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from . import shared
from .backup_config import DAY, STATUS_FILE, BackupConfig
from .catalog import BACKUP_KEY, Catalog
from .client import CONNECT_TIMEOUT, QUERY_TIMEOUT, Client, with_options
from .common import Failure, Json, retry, say
from .configuration import RECOVERY_DEFAULTS, read_settings
from .credentials import admitted_hosts
from .deployment import MANIFEST, SOCKETS, USER, Deployment, address_of, environment_with
from .files import read_json
from .generations import generation_of_command, stanza_name, stanza_of
from .members import CLUSTER, conninfo
from .programs import Programs
from .rejoin import CHECK_FENCE
from .repository import Repository, is_witness, local_socket
from .wal import history_name
from .wal_chain import WalArchive

#: Settings in postgresql.auto.conf that belong to one server of a cluster, rather than to its node.
SERVER_SETTINGS = ("port", "listen_addresses", "primary_conninfo", "primary_slot_name", "synchronous_standby_names", "synchronized_standby_slots",
                   "orochi.advertise_host", "orochi.machine", "orochi.nofailover")
SECRET_SETTING = re.compile(r".*(secret|_key|token|password|passphrase_command|external_id)", re.IGNORECASE)
CONFIRM_TIMEOUT = 30
#: Nothing on a standby.
PRIMARY_STATE = f"""{CHECK_FENCE}; SELECT json_build_object(
    'system', (SELECT mod(system_identifier + 18446744073709551616, 18446744073709551616)::text FROM pg_control_system()),
    'node', coalesce(pg_read_file('{CLUSTER}/peers.json', 0, 10000000, true)::json->'node', '1'),
    'major', current_setting('server_version_num')::int / 10000, 'archive_command', current_setting('archive_command'),
    'segment_size', pg_size_bytes(current_setting('wal_segment_size')), 'lsn', current_lsn,
    'queued', (SELECT min(substr(name, 9, 16) COLLATE "C") FROM pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]{{24}}.ready$'),
    'timeline', ('x' || timeline)::bit(32)::bigint, 'history', coalesce(pg_read_file('pg_wal/' || timeline || '.history', 0, 10000000, true), ''),
    'tablespaces', (SELECT coalesce(json_object_agg(oid, path), '{{}}') FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'),
    'backup_seconds', (SELECT max(extract(epoch FROM now() - backend_start))::int FROM pg_stat_activity
                       WHERE application_name = 'pgBackRest [backup]' AND backend_start < now() - interval '2 s'),
    'status', pg_read_file('{STATUS_FILE}', 0, 10000000, true),
    'points', (SELECT coalesce(json_object_agg(name, json_build_object('time', extract(epoch FROM created_at), 'lsn', lsn, 'file', wal_file)), '{{}}')
               FROM orochi.restore_points))
    FROM (SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), pg_current_wal_lsn() WHERE NOT pg_is_in_recovery()) wal (timeline, current_lsn)"""


@contextlib.contextmanager
def stanza_lock(stanza: str, wait: bool) -> Iterator[bool]:
    """Yields whether it has the lock. pgBackRest fails, rather than waits, if a stanza is backed up and annotated at once."""
    with (SOCKETS / f"{stanza}.lock").open("w") as file:
        is_locked = False
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
            is_locked = True
        yield is_locked


def peer_programs(bindir: Path) -> Programs:
    """They log in to other servers as this one does, with the password file of its user."""
    return Programs(bindir, environment_with({"HOME": pwd.getpwnam(USER).pw_dir}))


def peer_conninfo(data: Path, peer: Json) -> str:
    return with_options(conninfo(peer, read_json(data / CLUSTER / "member.json")), {"connect_timeout": CONNECT_TIMEOUT})


def primaries_of(data: Path) -> list[Json]:
    """In the order of their nodes. Empty outside a cluster."""
    members = read_json(data / CLUSTER / "peers.json").get("members", [])
    return sorted((member for member in members if member["role"] == "primary"), key=lambda member: member["node"])


class Source:
    """Use it as the servers' user."""

    def __init__(self, config: BackupConfig, options: argparse.Namespace) -> None:
        if not (config.standalone or MANIFEST.exists()):
            raise Failure("this machine was not set up by init or join: for a standalone server, pass -D and --unit")
        self.config = config
        self.programs = peer_programs(options.bindir)
        self.deployment = None if config.standalone else Deployment.load()
        self.client = Client.of_deployment(self.deployment, options) if self.deployment else None
        if self.deployment:
            self.directories = [server.data for server in self.deployment.servers()]
        else:
            self.directories = [Path(config.standalone["data"])]

    @property
    def database(self) -> str:
        """The one with the restore points. With several nodes, that is the distributed database."""
        if self.deployment:
            return self.deployment.topology.database
        if len(primaries_of(self.directories[0])) > 1:
            return read_json(self.directories[0] / CLUSTER / "member.json")["database"]
        return self.config.standalone.get("database", "postgres")

    def query(self, data: Path, sql: str, timeout: float | None = QUERY_TIMEOUT, /, **variables: object) -> Json:
        sockets, port = local_socket(data)
        server = with_options("", {"host": sockets, "port": port, "user": USER, "dbname": self.database, "application_name": "orochi admin"})
        return self.programs.query(server, sql, timeout, **variables)

    def primaries(self) -> list[Json | None]:
        """In the order of their nodes. None is this machine's standalone server."""
        if self.client:
            members = [member for member in self.client.members() if member["role"] == "primary"]
            return [*sorted(members, key=lambda member: member["node"])]
        own = read_json(self.directories[0] / CLUSTER / "member.json").get("member")
        return [None if member["member"] == own else member for member in primaries_of(self.directories[0])] or [None]

    def query_primary(self, primary: Json | None, sql: str, **variables: object) -> Json:
        if primary is None:
            return self.query(self.directories[0], sql, **variables)
        if self.client:
            return self.client.query(address_of(primary), sql, QUERY_TIMEOUT, **variables)
        server = with_options(peer_conninfo(self.directories[0], primary), {"dbname": self.database})
        return self.programs.query(server, sql, QUERY_TIMEOUT, **variables)

    def on_first_node(self, sql: str, **variables: object) -> Json:
        return self.query_primary(self.primaries()[0], sql, **variables)

    def node_directories(self) -> list[Path]:
        """Without witnesses, and servers that have not joined or have been removed."""
        joined = [data for data in self.directories if not self.deployment or (data / CLUSTER / "map.json").exists()]
        return [data for data in joined if not is_witness(data)]

    def with_stanza(self, state: Json) -> Json:
        """Completes a result of PRIMARY_STATE."""
        if not state:
            return {}
        generation = self.config.generation
        return state | {"stanza": stanza_name(state["system"], generation), "is_archiving": generation_of_command(state["archive_command"]) == generation}

    def state(self, data: Path) -> Json:
        """Nothing on a standby."""
        return self.with_stanza(self.query(data, PRIMARY_STATE))

    def local_primaries(self) -> dict[Path, Json]:
        return {data: state for data in self.node_directories() if (state := self.state(data))}

    def all_primaries(self) -> list[Json]:
        """The state of every node, in their order."""
        states = [self.with_stanza(self.query_primary(primary, PRIMARY_STATE)) for primary in self.primaries()]
        if not all(states):
            raise Failure("a server that should be a primary is in recovery")
        return states

    def nodes(self, data: Path) -> list[int]:
        return [member["node"] for member in primaries_of(data)] or [1]

    def describe(self, data: Path, state: Json) -> Json:
        """ALTER SYSTEM is not in the WAL, so the digest of its settings is part of it."""
        ignored = {*SERVER_SETTINGS, *RECOVERY_DEFAULTS, ""}
        settings = sorted((name, value) for _, name, value in read_settings(data / "postgresql.auto.conf") if name not in ignored)
        return {**{name: state[name] for name in ("node", "major", "timeline", "tablespaces", "segment_size")}, "nodes": self.nodes(data),
                "database": self.database, "schedule": self.config.schedule(), "ancestors": self.config.ancestors,
                "settings": hashlib.sha256(json.dumps(settings).encode()).hexdigest()[:8],
                "deployment": describe_deployment(self.deployment, data) if self.deployment else None}

    def back_up(self, data: Path, kind: str) -> None:
        """Also expires old backups.

        pgBackRest's locks are local, and a new primary deletes an unfinished backup. So a backup gets its annotation, without which it is
        never used, only if this server is still the primary afterwards.
        """
        repository = Repository()
        stanza = stanza_of(data, self.config.generation)
        with stanza_lock(stanza, wait=True):
            # pgBackRest reads the timeline from the last checkpoint, which lags after a promotion.
            if not (state := self.with_stanza(self.query(data, f"CHECKPOINT; {PRIMARY_STATE}", None))):
                raise Failure(f"the server in {data} is no longer a primary")
            check_archiving(state)
            repository.run_for(data, stanza, "stanza-create")
            archive = WalArchive(repository, stanza)
            archive.check_own_timeline(state["timeline"], state["history"])
            if state["history"] and state["timeline"] not in archive.timelines:
                # The timeline may have begun before archiving did.
                repository.run("archive-push", f"--stanza={stanza}", f"{data}/pg_wal/{history_name(state['timeline'])}")
            description = json.dumps(self.describe(data, state))
            catalog = Catalog(repository.stanzas())
            has_base = (stanza, catalog.newest_label(stanza)) in catalog.by_label
            repository.run_for(data, stanza, "backup", f"--type={kind if has_base else 'full'}")
            label = Catalog(repository.stanzas()).newest_label(stanza)
            if retry("the server", CONFIRM_TIMEOUT, lambda: self.state(data)).get("timeline") != state["timeline"]:
                raise Failure(f"the node has failed over during the backup {label}")
            repository.run("annotate", f"--stanza={stanza}", f"--set={label}", f"--annotation={BACKUP_KEY}={description}")
        if state["node"] == self.nodes(data)[0]:
            try:
                self.expire_stanzas(repository)
            except Failure as failure:
                say(f"warning: could not expire the backups of earlier generations and removed nodes: {failure}")

    def expire_stanzas(self, repository: Repository) -> None:
        """pgBackRest expires only within a stanza that still gets backups."""
        catalog = Catalog(repository.stanzas()).of_generations(self.config.lineage)
        current = [state["stanza"] for state in self.all_primaries()]
        for stanza in catalog.expired_stanzas(current, time.time() - self.config.keep_days * DAY):
            say(f"deleting the expired backups of {stanza}")
            repository.delete_stanza(stanza)


def check_archiving(state: Json) -> None:
    if not state["is_archiving"]:
        raise Failure(f"node {state['node']} does not archive its WAL for these backups: run orochi_ctl backup setup on the machine of its primary")


def describe_deployment(deployment: Deployment, data: Path) -> Json:
    """The topology with the current machines, in the order of their nodes. It appears on a command line, so secret settings are null."""
    members = json.loads((data / CLUSTER / "peers.json").read_text())["members"]
    members.sort(key=lambda member: (member["port"], member["node"] is None, member["node"], member["member"]))
    hosts = [host for host in dict.fromkeys(member["host"] for member in members) if host in admitted_hosts()]
    topology = asdict(deployment.topology) | shared.load(deployment, shared.INIT_OPTIONS)
    return topology | {"machines": hosts, "settings": {name: None if SECRET_SETTING.fullmatch(name) else value for name, value in topology["settings"].items()}}
