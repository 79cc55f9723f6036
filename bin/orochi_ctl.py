#!/usr/bin/python3
"""Creates standbys of Orochi nodes, and turns superseded primaries into standbys. Run it as the user of the PostgreSQL server."""

import argparse
import contextlib
import fcntl
import hashlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CLUSTER = "orochi_cluster"
#: Seconds for which a member may be silent, and a new primary may still be in recovery.
ANSWER_TIMEOUT = 3
PROMOTION_TIMEOUT = 10
#: What belongs to the database rather than to this server. Everything else in the data directory survives a rewind or clone.
DATABASE_FILES = re.compile(
    r"base|global|PG_VERSION|pg_(commit_ts|dynshmem|logical|multixact|notify|replslot|serial|snapshots|stat|stat_tmp|subtrans|tblspc|twophase|wal|xact)"
    r"|backup_(label|manifest).*|tablespace_map.*|postmaster\.pid|.*\.signal|promote")
WAL_SEGMENT = re.compile(r"[0-9A-F]{24}")
WAL_FILES = re.compile(r"[0-9A-F]{24}(\.partial|\.[0-9A-F]{8}\.backup)?|[0-9A-F]{8}\.history|archive_status|summaries|xlogtemp\.\d+|RECOVERY(XLOG|HISTORY)")
#: Names that identify a data directory, a tablespace or a WAL directory.
SERVER_FILES = re.compile(r"PG_VERSION|PG_\d+_\d+|[0-9A-F]{24}")
#: A directory that one clone has created, named by the member and a random number.
PRIVATE_DIRECTORY = re.compile(r"orochi_\d+_[0-9a-f]{12}")
#: A connection to a vanished host fails within half a minute.
KEEPALIVES = {"keepalives_idle": 10, "keepalives_interval": 5, "keepalives_count": 3}

#: Fails on a server whose Raft member does not run.
DESCRIBE = f"""SELECT json_build_object(
    'cluster', pg_read_file('{CLUSTER}/member.json')::json->'cluster', 'member', (SELECT member FROM orochi.raft_node_status()),
    'peers', pg_read_file('{CLUSTER}/peers.json')::json, 'fsync', current_setting('fsync')::boolean,
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'oldest_segment', (SELECT min(right(name, 16) COLLATE "C") FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{{24}}$'),
    'slots', (SELECT coalesce(json_object_agg(slot_name, wal_status), '{{}}') FROM pg_replication_slots))"""
LAYOUT = """SELECT json_build_object(
    'system', system_identifier, 'version_directory', format('PG_%s_%s', current_setting('server_version_num')::int / 10000, catalog_version_no),
    'tablespaces', (SELECT coalesce(json_object_agg(oid, path), '{}') FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'),
    'has_foreign_files', EXISTS (
        SELECT FROM pg_tablespace WHERE (SELECT count(*) FROM pg_ls_dir('pg_tblspc/' || oid, true, false)) > 1))
    FROM pg_control_system()"""
SIZES = "SELECT json_object_agg(oid, coalesce(pg_tablespace_size(oid), 0)) FROM pg_tablespace"
#: Unlike a catalog query, COPY fails on a fenced primary.
CHECK_FENCE = "COPY (SELECT WHERE false) TO STDOUT"
CONFIGURATION = """SELECT json_build_object(
    'pg_hba.conf', pg_read_file(current_setting('hba_file')), 'pg_ident.conf', pg_read_file(current_setting('ident_file'), 0, 1000000, true),
    'listen_addresses', current_setting('listen_addresses'),
    'settings', (SELECT json_object_agg(name, setting ORDER BY seqno) FROM pg_file_settings WHERE sourcefile NOT LIKE '%/postgresql.auto.conf'))"""
#: A standby must not inherit these. The values are relative to its data directory.
PRIMARY_PATHS = {"data_directory": ".", "hba_file": "pg_hba.conf", "ident_file": "pg_ident.conf", "external_pid_file": "external.pid"}
#: A primary ignores these. With other values, a standby stops or delays replay, or cannot run its Raft member.
RECOVERY_DEFAULTS = {
    "recovery_target": "", "recovery_target_name": "", "recovery_target_time": "", "recovery_target_xid": "", "recovery_target_lsn": "",
    "recovery_target_timeline": "latest", "recovery_target_action": "pause", "recovery_target_inclusive": "on", "recovery_min_apply_delay": "0",
    "hot_standby": "on"}
#: The name, and the quoted or bare value, in a line of a configuration file. The equals sign is optional.
SETTING = re.compile(r"\s*([\w.]+)\s*=?\s*(?:'((?:[^'\\]|\\.|'')*)'|([^\s#]*))")

Json = dict[str, Any]


class Failure(Exception):
    """An error with a message for the operator."""


def say(message: str) -> None:
    print(f"orochi_ctl: {message}", file=sys.stderr, flush=True)


def quote(value: object) -> str:
    """For connection strings and configuration files."""
    return "'" + str(value).replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n") + "'"


def conninfo(peer: Json, identity: Json, application: str = "orochi admin") -> str:
    options = {"host": peer["host"], "port": peer["port"], "user": identity["user"], "dbname": identity["database"], "application_name": application}
    return " ".join(f"{name}={quote(value)}" for name, value in {**options, **KEEPALIVES}.items())


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write(path: Path, text: str) -> None:
    """Atomically and durably."""
    new = path.with_name(path.name + ".new")
    new.unlink(missing_ok=True)
    new.write_text(text, errors="surrogateescape")
    sync(new)
    new.rename(path)
    sync(path.parent)


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def empty(directory: Path) -> None:
    for path in directory.glob("*"):
        remove(path)


def entries(directory: Path) -> list[Path]:
    """Nothing if the directory is missing."""
    return [path for path in directory.iterdir() if path.name != "lost+found"] if directory.is_dir() else []


def walk(path: Path) -> Iterator[Path]:
    """The path and everything below it, without following symbolic links."""
    yield path
    for child in [] if path.is_symlink() else entries(path):
        yield from walk(child)


def copy(source: Path, target: Path) -> None:
    """Durably, with symbolic links and without sockets."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
    elif source.is_dir():
        target.mkdir()
        for path in source.iterdir():
            copy(path, target / path.name)
        shutil.copymode(source, target)
        sync(target)
    elif source.is_file():
        shutil.copy2(source, target)
        sync(target)


def read_settings(file: Path) -> Iterator[tuple[str, str, str]]:
    """Each line of a configuration file with its name and value, which are empty for a comment."""
    for line in file.read_text(errors="surrogateescape").removesuffix("\n").split("\n") if os.path.isfile(file) else []:
        name, quoted, bare = match.groups("") if (match := SETTING.match(line)) else ("", "", "")
        yield line, name, re.sub(r"[\\'](.)", r"\1", quoted) or bare


def configure(file: Path, settings: Json) -> None:
    """The value None removes a setting."""
    replaced = {name.lower() for name in settings}
    kept = [line for line, name, _ in read_settings(file) if name.lower() not in replaced]
    write(file, "\n".join([*kept, *(f"{name} = {quote(value)}" for name, value in settings.items() if value is not None), ""]))


def is_readable(file: Path) -> bool:
    return os.access(file, os.R_OK)


def with_includes(*files: Path) -> list[Path]:
    """The files and all that they include, whether or not those exist."""
    found = list(files)
    for file in filter(is_readable, found):
        for _, name, value in read_settings(file):
            if name.lower() in ("include", "include_if_exists", "include_dir"):
                path = Path(os.path.normpath(file.parent / value))
                included = sorted(path.glob("[!.]*.conf")) if name.lower() == "include_dir" else [path]
                found.extend(path for path in included if path not in found)
    return found


def reset_settings(data: Path, config_file: Path, defaults: dict[str, str]) -> Json:
    """Removes settings from the data directory's configuration files. Returns overrides for other files, which other servers may read too."""
    overrides = {}
    for file in filter(is_readable, with_includes(config_file, data / "postgresql.auto.conf")):
        # An override needs the same spelling: otherwise PostgreSQL applies both entries, and may see two recovery targets.
        found = {name: defaults[name.lower()] for _, name, value in read_settings(file) if value != defaults.get(name.lower(), value)}
        if found:
            say(f"resetting {', '.join(found)}, found in {file}")
            if file.is_relative_to(data) and file.resolve() == file and os.access(file.parent, os.W_OK):
                configure(file, dict.fromkeys(found))
            else:
                overrides.update(found)
    return overrides


def primary_of(peers: Json, node: int) -> Json:
    return next(peer for peer in peers["members"] if peer["node"] == node and peer["role"] == "primary")


def slot_name(identity: Json) -> str:
    return f"orochi_{identity['member']}"


def running_servers() -> Iterator[Path]:
    """The /proc entries of PostgreSQL's processes, whose working directory is their data directory."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "comm").read_text().strip() in ("postgres", "postmaster"):
                yield process


def tablespaces_of(data: Path) -> dict[str, Path]:
    """Locations by OID."""
    return {link.name: link.resolve() for link in entries(data / "pg_tblspc") if link.is_symlink()}


def declared_location(location: str) -> Path:
    """A tablespace's location without the private subdirectory that a clone has added."""
    return Path(location).parent if PRIVATE_DIRECTORY.fullmatch(Path(location).name) else Path(location)


def other_user(data: Path, *directories: Path) -> Path | None:
    """Another server with files in one of the directories. It finds running servers and adjacent data directories, so None is no proof."""
    servers = set()
    for process in running_servers():
        with contextlib.suppress(OSError):
            servers.add((process / "cwd").readlink())
    with contextlib.suppress(OSError):
        servers.update(entries(data.parent))
        servers.update(path / data.name for path in entries(data.parent.parent))
    existing = [directory for directory in directories if directory.is_dir()]
    for server in servers:
        with contextlib.suppress(OSError):
            if (server / "PG_VERSION").exists() and not server.samefile(data):
                used = [server.resolve(), (server / "pg_wal").resolve(), *tablespaces_of(server).values()]
                if any(parent.samefile(directory) for path in used if path.exists() for parent in (path, *path.parents) for directory in existing):
                    return server
    return None


def check_exclusive(data: Path, system: int) -> None:
    """Fails if another server has files where this one's database files and WAL would be replaced."""
    wal = (data / "pg_wal").resolve()
    replaced = [path for path in entries(data) if DATABASE_FILES.fullmatch(path.name)]
    if other := other_user(data, *replaced):
        shared = next((path for path in replaced if other_user(data, path)), data)
        raise Failure(f"the server in {other} also uses {shared.resolve()}: give each server its own directory, or run create-standby with new directories")
    for path in entries(wal):
        if WAL_SEGMENT.fullmatch(path.name):
            with path.open("rb") as segment:
                header = segment.read(36)
            # xlp_sysid counts if xlp_seg_size is right, which it is not in an unused or corrupt segment.
            if int.from_bytes(header[32:], sys.byteorder) == path.stat().st_size and int.from_bytes(header[24:32], sys.byteorder) not in (0, system % 2**64):
                raise Failure(f"{path} is WAL of another server: link {data / 'pg_wal'} to an empty directory")


@dataclass
class Ownership:
    """Records the tablespace locations that only this server uses.

    The files of a tablespace do not identify their server, and a standby that replays CREATE TABLESPACE joins a directory that is in use.
    But that statement always calls chmod() on the location, and tables are only in its subdirectories.
    So a location that was claimed while empty is exclusive until its ctime changes.
    """

    data: Path
    cluster: Path

    def __post_init__(self) -> None:
        self.file = self.cluster / "pgsql_tmp.tablespaces"

    def stamps(self) -> Json:
        return json.loads(self.file.read_text()) if self.file.exists() else {}

    def stamp(self, location: Path) -> list[object]:
        return [self.data.stat().st_ino, str(location), location.stat().st_ino, location.stat().st_ctime_ns]

    def owns(self, oid: str, location: Path) -> bool:
        return location.is_dir() and self.stamps().get(oid) == self.stamp(location) and not other_user(self.data, location)

    def claim(self, oid: str, location: Path) -> None:
        write(self.file, json.dumps(self.stamps() | {oid: self.stamp(location)}))

    @contextlib.contextmanager
    def changing(self, oid: str, location: Path) -> Iterator[None]:
        """Keeps the claim while entries are added or removed, and claims an empty location."""
        is_own = not entries(location) or self.owns(oid, location)
        yield
        if is_own and not other_user(self.data, location):
            self.claim(oid, location)


@dataclass
class Instance:
    """A data directory, and PostgreSQL's programs for it."""

    data: Path
    bindir: Path

    def __post_init__(self) -> None:
        # The programs inherit the lock, because they outlive this command if it is killed.
        self.lock = os.open(self.data, os.O_RDONLY)
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another orochi_ctl is working on {self.data}") from None

    def run(self, program: str, *arguments: object, stdin: str = "", timeout: float | None = None) -> str:
        command = [str(self.bindir / program), *map(str, arguments)]
        try:
            done = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", timeout=timeout, cwd="/", pass_fds=[self.lock])
        except subprocess.TimeoutExpired:
            raise Failure(f"{program} timed out") from None
        if done.returncode != 0:
            raise Failure(f"{program} failed: {done.stderr.strip()}")
        return done.stdout

    def query(self, server: str, sql: str, timeout: float | None = None, **variables: object) -> Json:
        """Runs statements that return one JSON value or nothing. `variables` are psql's."""
        assignments = (f"--set={name}={value}" for name, value in {"ON_ERROR_STOP": 1, **variables}.items())
        script = f"SET search_path = pg_catalog; SET statement_timeout = 0; {sql}"
        return json.loads(self.run("psql", "-XAtqw", "-d", server, *assignments, stdin=script, timeout=timeout).strip() or "{}")

    def set_primary(self, primary: Json, identity: Json) -> None:
        slot = slot_name(identity)
        configure(self.data / "postgresql.auto.conf", {"primary_conninfo": conninfo(primary, identity, slot), "primary_slot_name": slot})


class Clone:
    """Copies the primary into new directories, and replaces the database files only when the copy is complete.

    Each part is staged in a private subdirectory of its destination. A tablespace stays there unless this server owns the location.
    A journal lets `finish` complete or discard the work of an interrupted run. While files are replaced, `global` is missing and the server cannot start.
    """

    def __init__(self, instance: Instance, cluster: Path) -> None:
        self.instance, self.data, self.ownership = instance, instance.data, Ownership(instance.data, cluster)
        self.root = self.data / "pgsql_tmp.clone"
        self.staged, self.journal_file = self.root / "data", self.root / "journal.json"
        self.journal: Json = json.loads(self.journal_file.read_text()) if self.journal_file.exists() else {}
        self.owner = [str(self.data), self.data.stat().st_ino]

    def record(self, **fields: object) -> None:
        write(self.journal_file, json.dumps(self.journal | fields))
        self.journal |= fields

    def tablespaces(self) -> dict[str, Path]:
        return {oid: Path(path) for oid, path in self.journal.get("tablespaces", {}).items()}

    def prepare(self, identity: Json, layout: Json, locations: dict[str, Path]) -> None:
        """Creates the directories. Tablespaces that are not in `locations` get the primary's path."""
        def private_in(directory: Path) -> str:
            return str(directory.resolve() / f"{slot_name(identity)}_{secrets.token_hex(6)}")

        self.root.mkdir()
        self.record(owner=self.owner, phase="copying", layout=layout, old={oid: str(path) for oid, path in tablespaces_of(self.data).items()},
                    wal=private_in(self.data / "pg_wal") if os.path.lexists(self.data / "pg_wal") else None,
                    tablespaces={oid: private_in(locations.get(oid, declared_location(path))) for oid, path in layout["tablespaces"].items()})
        sync(self.data)
        for oid, private in self.tablespaces().items():
            with self.ownership.changing(oid, private.parent):
                private.mkdir(parents=True)
            sync(private.parent)

    def check_space(self, sizes: Json) -> None:
        """A full disk would also stop the other servers on it."""
        needed: Counter[int] = Counter()
        for oid, size in sizes.items():
            target = self.tablespaces().get(oid, self.root)
            device, free = target.stat().st_dev, shutil.disk_usage(target).free
            needed[device] += size
            if needed[device] > free:
                raise Failure(f"a clone needs at least {needed[device] >> 20} MB in {target.parent} in addition to the old data, but {free >> 20} MB is free: "
                              "add space, or delete this standby and run create-standby")

    def fetch(self, server: str, identity: Json, options: list[str]) -> None:
        for oid, private in self.tablespaces().items():
            options = [*options, "-T", "=".join(path.replace("=", "\\=") for path in (self.journal["layout"]["tablespaces"][oid], str(private)))]
        if self.journal["wal"]:
            options = [*options, "--waldir", self.journal["wal"]]
        self.instance.run("pg_basebackup", "-D", self.staged, "-d", server, "-w", "--checkpoint=fast", "--no-manifest", "--slot", slot_name(identity), *options)
        write(self.staged / "standby.signal", "")

    def commit(self) -> None:
        """From here on, `finish` installs the copy."""
        check_exclusive(self.data, self.journal["layout"]["system"])
        self.record(phase="complete")
        if os.path.lexists(self.data / "global"):
            (self.data / "global").rename(self.root / "old_global")
            sync(self.data)

    def finish(self) -> bool:
        """Installs a committed copy and returns True, or discards any other."""
        phase = self.journal.get("phase")
        is_committed = phase == "installing" or phase == "complete" and not (self.data / "global").exists()
        if self.journal and self.journal["owner"] != self.owner:
            raise Failure(f"{self.data} was copied or moved during a clone of {self.journal['owner'][0]}: move it back, or run create-standby")
        if is_committed and (self.staged / "global").exists():
            self.install()
        elif not is_committed:
            remove(self.staged)
            for oid, private in self.tablespaces().items():
                if os.path.exists(private):
                    with self.ownership.changing(oid, private.parent):
                        remove(private)
        if self.journal.get("wal"):
            remove(Path(self.journal["wal"]))
        self.journal_file.unlink(missing_ok=True)
        remove(self.root)
        return is_committed

    def install(self) -> None:
        """Every step can be repeated."""
        wal = [Path(self.journal["wal"])] if self.journal["wal"] else []
        if not all(path.is_dir() for path in [*wal, *tablespaces_of(self.staged).values()]):
            raise Failure(f"parts of the clone in {self.journal_file} are missing: mount their file systems, or run create-standby with new directories")
        check_exclusive(self.data, self.journal["layout"]["system"])
        if self.journal["phase"] == "complete":
            for directory, pattern in (self.data, DATABASE_FILES), *((path.parent, WAL_FILES) for path in wal):
                for path in entries(directory):
                    if pattern.fullmatch(path.name) and path.name != "pg_wal":
                        remove(path)
                sync(directory)
            self.record(phase="installing")
        if (self.staged / "pg_tblspc").exists():
            for oid, location in self.journal["old"].items():
                self.remove_old_tablespace(oid, Path(location))
            for oid, private in self.tablespaces().items():
                self.place_tablespace(oid, private)
        for source, target in *((path, path.parent) for path in wal), (self.staged, self.data):
            for path in entries(source):
                if path.name != "global" and not os.path.lexists(target / path.name):
                    path.rename(target / path.name)
            sync(target)
        (self.staged / "global").rename(self.data / "global")
        sync(self.data)

    def remove_old_tablespace(self, oid: str, location: Path) -> None:
        old, private = location / self.journal["layout"]["version_directory"], self.tablespaces().get(oid)
        is_replaced = private and not (private / old.name).exists()
        if is_replaced or not old.exists():
            return
        if self.ownership.owns(oid, location):
            with self.ownership.changing(oid, location):
                remove(old)
        elif other := other_user(self.data, location):
            say(f"keeping {old}, because the server in {other} also uses {location}")
        else:
            say(f"keeping {old}, which this server no longer uses: delete it if no other server, running or stopped, links to {location} in its pg_tblspc")

    def place_tablespace(self, oid: str, private: Path) -> None:
        link, location, name = self.staged / "pg_tblspc" / oid, private.parent, self.journal["layout"]["version_directory"]
        if (private / name).exists() and ((location / name).exists() or not self.ownership.owns(oid, location)):
            say(f"tablespace {oid} is in {private}, because other servers may use {location}")
            return self.ownership.claim(oid, private)
        with self.ownership.changing(oid, location):
            if (private / name).exists():
                (private / name).rename(location / name)
                sync(location)
            # There is no link if the tablespace was dropped before the copy began.
            if link.is_symlink():
                remove(self.root / "link")
                (self.root / "link").symlink_to(location)
                (self.root / "link").rename(link)
                sync(link.parent)
            remove(private)
        return None


def mapped_locations(mappings: list[str], layout: Json) -> dict[str, Path]:
    locations: dict[str, Path] = {}
    for mapping in mappings:
        paths = [Path(os.path.normpath(path.replace("\\=", "="))) for path in re.split(r"(?<!\\)=", mapping)]
        if len(paths) != 2 or not all(path.is_absolute() for path in paths):
            raise Failure(f"invalid tablespace mapping {mapping}: expected OLD=NEW with absolute paths")
        locations |= {oid: paths[1] for oid, path in layout["tablespaces"].items() if paths[0] in (Path(path), declared_location(path))}
    return locations


def create_standby(instance: Instance, options: argparse.Namespace) -> None:
    data = instance.data
    if any(data.iterdir()):
        raise Failure(f"{data} is not empty; if an interrupted run has left it, remove it")
    if re.search(r"\bpassword\s*=|://[^/@]*:[^/@]*@", options.primary):
        raise Failure("put the password into the password file (~/.pgpass): the standby needs it there too")
    data.chmod(0o700)
    identity = instance.query(options.primary, "SELECT orochi.add_standby(:'host', :port)", host=options.host, port=options.port)["invitation"]
    clone = Clone(instance, data / CLUSTER)
    try:
        source, configuration, layout = (instance.query(options.primary, sql) for sql in (DESCRIBE, CONFIGURATION, LAYOUT))
        primary = primary_of(source["peers"], source["peers"]["node"])
        (data / CLUSTER).mkdir()
        clone.prepare(identity, layout, mapped_locations(options.tablespace_mapping, layout))
        # Through the address and role that the standby will use, so that a mistake shows now.
        clone.fetch(conninfo(primary, identity), identity, [f"--waldir={options.waldir}"] * bool(options.waldir) + ["--no-sync"] * (not source["fsync"]))
        clone.commit()
        clone.finish()
        # Debian keeps the configuration outside the data directory.
        config_file = data / "postgresql.conf"
        if not config_file.exists():
            configure(config_file, configuration["settings"] or {})
        configure(config_file, reset_settings(data, config_file, {name: str(data / path) for name, path in PRIMARY_PATHS.items()}))
        configure(data / "postgresql.auto.conf", reset_settings(data, config_file, RECOVERY_DEFAULTS))
        for name in ("pg_hba.conf", "pg_ident.conf"):
            if not (data / name).exists():
                write(data / name, configuration[name] or "")
        # A query that delays replay also delays promotion.
        own = {"port": options.port, "orochi.machine": options.machine, "max_standby_streaming_delay": "1s"}
        if not {"*", "0.0.0.0", "::", options.host} & set(re.split(r"[\s,]+", configuration["listen_addresses"])):
            own["listen_addresses"] = options.host
        configure(data / "postgresql.auto.conf", own | dict(options.set))
        instance.set_primary(primary, identity)
        write(data / CLUSTER / "invitation.json", json.dumps(identity))
    except BaseException:
        with contextlib.suppress(Failure, OSError):
            clone.finish()
        if not other_user(data, data):
            empty(data)
        try:
            instance.query(options.primary, "SELECT orochi.remove_replica(:member)", member=identity["member"])
        except Failure:
            say(f"member {identity['member']} is still registered: rerun this command, or call orochi.remove_replica()")
        raise
    say(f"member {identity['member']} is a standby of node {primary['node']}; start its server")


class Rejoin:
    """Replaces the database with the primary's, and keeps this server's own files.

    pg_rewind overwrites those, so they are saved first.
    Once `plan.json` exists beside them, the data directory counts as damaged until that file says that the copy is complete.
    """

    def __init__(self, instance: Instance, options: argparse.Namespace) -> None:
        self.instance, self.data = instance, instance.data
        self.state = self.choose_state((options.state_dir or self.data.parent).resolve())
        self.saved, self.plan_file = self.state / "files", self.state / "plan.json"
        self.cluster = self.data / CLUSTER
        if self.plan_file.exists() and self.has_new_identity():
            self.plan_file.unlink()
        self.plan: Json = json.loads(self.plan_file.read_text()) if self.plan_file.exists() else {}
        if self.plan:
            self.cluster = self.saved / CLUSTER
        self.config_file = options.config_file.resolve() if options.config_file else self.last_config_file()

    def choose_state(self, parent: Path) -> Path:
        if parent.is_relative_to(self.data):
            raise Failure("--state-dir must be outside the data directory")
        plain = parent / f"{self.data.name}.rejoin"
        if parent == self.data.parent:
            return plain
        # Data directories with the same name can share --state-dir, which version 0.3.0 did not allow for.
        unique = parent / f"{self.data.name}.{hashlib.sha256(bytes(self.data)).hexdigest()[:12]}.rejoin"
        if (plain / "plan.json").exists() and not (parent / self.data.name).exists():
            raise Failure(f"{plain} is from an interrupted run: if that was for {self.data}, rename it to {unique}; otherwise finish that run first")
        return unique

    def last_config_file(self) -> Path:
        """The postgresql.conf with which the server was last started."""
        file = self.cluster.parent / "postmaster.opts"
        command = file.read_text(errors="surrogateescape") if file.exists() else ""
        named = [Path(path) for path in re.findall(r'config[-_]file=(/[^"]*)"', command)]
        implied = [Path(path) / "postgresql.conf" for path in re.findall(r'"-D(?:" ")?(/[^"]*)"', command)]
        default = self.data / "postgresql.conf"
        return next((path for path in [*named[-1:], default, *implied] if path.exists()), default)

    def has_new_identity(self) -> bool:
        """The data directory has been created again or resumed since a run was interrupted."""
        with contextlib.suppress(json.JSONDecodeError):
            if self.is_member():
                current, saved = self.read("member.json"), json.loads((self.saved / CLUSTER / "member.json").read_text())
                # pg_rewind copies the primary's file, whose log may have the same inode by chance.
                return current != saved and current["member"] != json.loads(self.plan_file.read_text())["source"]
        return (self.cluster / "invitation.json").exists()

    def read(self, name: str) -> Json:
        return json.loads((self.cluster / name).read_text())

    def is_member(self) -> bool:
        """False for a copy, which must not get its original's vote."""
        if not all((self.cluster / name).exists() for name in ("member.json", "peers.json", "raft.redb")):
            return False
        is_original = (self.cluster / "pgsql_tmp.original").exists() and self.read("member.json")["log"]["inode"] == (self.cluster / "raft.redb").stat().st_ino
        return is_original or (self.cluster / "pgsql_tmp.adopt").exists()

    def ask(self, peer: Json) -> Json | None:
        identity = self.read("member.json")
        with contextlib.suppress(Failure):
            answer = self.instance.query(conninfo(peer, identity), DESCRIBE, ANSWER_TIMEOUT)
            if (answer["cluster"], answer["member"]) == (identity["cluster"], peer["member"]):
                return answer
        return None

    def is_dispensable(self, peers: Json) -> bool:
        me = self.read("member.json")["member"]
        return any(peer["member"] == me and peer["role"] == "standby" and not peer["in_sync"] for peer in peers["members"])

    def is_source(self, answer: Json) -> bool:
        peers = answer["peers"]
        return bool(answer["timeline"]) and self.is_dispensable(peers) and primary_of(peers, peers["node"])["member"] == answer["member"]

    def find_source(self) -> Json | None:
        """The description of this node's running primary, if this server is a standby that the node does not depend on."""
        me, known = self.read("member.json")["member"], self.read("peers.json")
        if known["node"] is None or not any(peer["node"] == known["node"] and peer["role"] == "standby" for peer in known["members"]):
            return None
        with ThreadPoolExecutor(16) as pool:
            answers = pool.map(self.ask, [peer for peer in known["members"] if peer["member"] != me])
            newest = max([known, *(answer["peers"] for answer in answers if answer)], key=lambda peers: peers["version"])
        deadline = time.monotonic() + PROMOTION_TIMEOUT
        while self.is_dispensable(newest) and time.monotonic() < deadline and (source := self.ask(primary_of(newest, known["node"]))):
            newest = max(newest, source["peers"], key=lambda peers: peers["version"])
            if self.is_source(source) and primary_of(newest, known["node"])["member"] == source["member"]:
                return source
            time.sleep(0.1)
        return None

    def run(self, must_clone: bool, owns_tablespaces: bool) -> None:
        if Clone(self.instance, self.cluster).finish():
            say("finished an interrupted clone")
        if owns_tablespaces and not self.plan and self.is_member():
            for oid, location in tablespaces_of(self.data).items():
                if other := other_user(self.data, location):
                    raise Failure(f"the server in {other} also uses {location}: omit --own-tablespaces")
                Ownership(self.data, self.cluster).claim(oid, location)
        if "copied_from" in self.plan:
            return self.restore_own_files()
        must_clone |= bool(self.plan)
        source = self.find_source() if self.plan or self.is_member() else None
        if source is None:
            if self.plan:
                raise Failure(f"the primary is needed to finish an interrupted copy; if you have restored {self.data} instead, remove {self.state}")
            if must_clone:
                raise Failure("cannot clone: this server is in sync or not a standby, or its primary is unreachable")
            # If it has been superseded, it stays closed, and the others may need its vote.
            return None
        identity, primary = self.read("member.json"), primary_of(source["peers"], source["peers"]["node"])
        # With this name, a fenced primary refuses the connection.
        server = conninfo(primary, identity, "orochi_ctl")
        has_lost_wal = source["slots"].get(slot_name(identity)) == "lost"
        if not must_clone and not has_lost_wal and (self.data / "standby.signal").exists():
            if self.can_catch_up(source):
                return self.instance.set_primary(primary, identity)
            must_clone = True
        # pg_rewind cannot tell two timelines with the same number apart.
        must_clone |= (self.data / "pg_wal" / f"{source['timeline']}.history").exists()
        if not (must_clone or self.config_file.exists()):
            raise Failure(f"{self.data} has no postgresql.conf: pass --config-file")
        return self.replace_database(server, source, must_clone or has_lost_wal)

    def replace_database(self, server: str, source: Json, must_clone: bool) -> None:
        primary = primary_of(source["peers"], source["peers"]["node"])
        # Before anything is changed. pg_rewind of version 15 reads the timeline from the last checkpoint.
        self.instance.run("psql", "-Xw", "-d", f"{server} replication=true", "-c", "IDENTIFY_SYSTEM")
        layout = self.instance.query(server, f"CHECKPOINT; {LAYOUT}")
        self.confirm(server, source)
        check_exclusive(self.data, layout["system"])
        no_sync = ["--no-sync"] * (not source["fsync"])
        if must_clone or not self.can_rewind(layout) or not self.rewind(server, source, no_sync):
            self.clone(server, source, layout, no_sync)
        if self.plan:
            self.plan["copied_from"] = primary
            write(self.plan_file, json.dumps(self.plan))
            self.restore_own_files()
        else:
            say(f"this server is now a standby of {primary['host']}:{primary['port']}")

    def confirm(self, server: str, source: Json) -> None:
        """Fails unless the source still serves clients as the primary, and does not depend on this server."""
        now = self.instance.query(server, f"{CHECK_FENCE}; {DESCRIBE}")
        if any(now[key] != source[key] for key in ("cluster", "member", "timeline")) or not self.is_source(now):
            raise Failure("the node's primary has changed: rerun this command")

    def configure_standby(self, primary: Json) -> None:
        configure(self.data / "postgresql.auto.conf", reset_settings(self.data, self.config_file, RECOVERY_DEFAULTS))
        self.instance.set_primary(primary, self.read("member.json"))

    def can_catch_up(self, source: Json) -> bool:
        """Whether a standby's WAL reaches the primary's, on the same timeline. One that has missed a failover may be ahead of the new primary."""
        def start(name: str, size: int) -> int:
            return (int(name[-16:-8], 16) << 32) + int(name[-8:], 16) * size

        for path in (self.data / "pg_wal").glob(source["timeline"] + "[0-9A-F]" * 16):
            with path.open("rb") as segment:
                # The address in the page header, which in a recycled segment does not match the name.
                size, address = path.stat().st_size, int.from_bytes(segment.read(16)[8:], sys.byteorder)
            if address == start(path.name, size) >= start(source["oldest_segment"], size):
                return True
        return False

    def own_files(self) -> list[Path]:
        return [path for path in entries(self.data) if not DATABASE_FILES.fullmatch(path.name)]

    def can_rewind(self, layout: Json) -> bool:
        if obstacle := next(self.rewind_obstacles(layout), None):
            say(f"cannot rewind: {obstacle}")
        return not obstacle

    def rewind_obstacles(self, layout: Json) -> Iterator[str]:
        """pg_rewind overwrites or deletes everything in the data directory, pg_wal and the tablespace locations, and cannot map tablespaces."""
        locations = tablespaces_of(self.data)
        for oid, location in locations.items():
            if not Ownership(self.data, self.cluster).owns(oid, location):
                yield f"other servers may use {location} (see --own-tablespaces)"
            yield from (f"{path} is not part of the tablespace" for path in entries(location) if path.name != layout["version_directory"])
        if layout["tablespaces"].keys() - locations.keys():
            yield "the primary has a new tablespace"
        if layout["has_foreign_files"]:
            yield "a tablespace location of the primary also has other files"
        yield from (f"{path} is not a WAL file" for path in entries(self.data / "pg_wal") if not WAL_FILES.fullmatch(path.name))
        for path in (path for own in self.own_files() for path in walk(own) if not path.is_symlink()):
            if SERVER_FILES.fullmatch(path.name) or os.path.ismount(path) or path.is_file() and path.stat().st_nlink > 1:
                yield f"{path} may belong to another server"

    def save_own_files(self, source: Json) -> None:
        if any(path.name not in ("files", "plan.json.new") for path in entries(self.state)):
            raise Failure(f"{self.state} has files that orochi_ctl did not create: move them, or pass another --state-dir")
        remove(self.state)
        self.saved.mkdir(parents=True)
        for path in self.own_files():
            copy(path, self.saved / path.name)
        sync(self.saved)
        links = [self.data / "pg_wal", *entries(self.data / "pg_tblspc")]
        self.plan = {"source": source["member"], "links": {path.name: str(path.resolve()) for path in links if path.is_symlink()}}
        write(self.plan_file, json.dumps(self.plan))
        sync(self.state.parent)
        self.cluster = self.saved / CLUSTER

    def discard_saved_files(self) -> None:
        self.plan_file.unlink()
        sync(self.state)
        remove(self.state)
        self.plan, self.cluster = {}, self.data / CLUSTER

    def fingerprint(self) -> int:
        """Changes if any file of this server changes."""
        roots = [self.data, (self.data / "pg_wal").resolve(), *tablespaces_of(self.data).values()]
        return sum(hash((path, (stat := path.lstat()).st_size, stat.st_ctime_ns)) for root in roots if root.exists() for path in walk(root))

    def rewind(self, server: str, source: Json, options: list[str]) -> bool:
        config = f"--config-file={self.config_file}"
        try:
            # pg_rewind's own crash recovery would recycle WAL that it needs. The configuration file may name another data directory.
            self.instance.run("postgres", "--single", "-D", self.data, config, f"--data_directory={self.data}", "--wal_keep_size=1000TB", "template1")
        except Failure as failure:
            say(str(failure))
            return False
        # Crash recovery takes time, and can replay CREATE TABLESPACE.
        self.confirm(server, source)
        if not self.can_rewind(self.instance.query(server, LAYOUT)):
            return False
        self.save_own_files(source)
        # pg_rewind fails on read-only files, such as keys. The saved ones keep their mode.
        modes = {path: path.stat().st_mode for own in self.own_files() for path in walk(own)
                 if not path.is_symlink() and not os.access(path, os.W_OK) and path.stat().st_uid == os.geteuid()}
        for path, mode in modes.items():
            path.chmod(mode | 0o200)
        before = self.fingerprint()
        try:
            self.instance.run("pg_rewind", "-D", self.data, "--source-server", server, config, *options)
        except Failure as failure:
            say(str(failure))
            if self.fingerprint() == before:
                for path, mode in modes.items():
                    path.chmod(mode)
                self.discard_saved_files()
            return False
        return True

    def clone(self, server: str, source: Json, layout: Json, options: list[str]) -> None:
        say("copying all data from the primary")
        identity = self.read("member.json")
        for path in entries(self.data):
            if DATABASE_FILES.fullmatch(path.name) and path.name != "pg_wal" and os.path.ismount(path):
                raise Failure(f"cannot replace {path}, which is a mount point: unmount it, or run create-standby with a new directory")
        # The primary's worker creates the slot again.
        self.instance.query(server, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = :'slot' AND wal_status = 'lost';"
                            "SELECT pg_sleep(1)", slot=slot_name(identity))
        # An interrupted run may have removed the links.
        links = {name: Path(path) for name, path in self.plan.get("links", {}).items()}
        if (wal := links.pop("pg_wal", None)) and not os.path.lexists(self.data / "pg_wal"):
            options = [*options, f"--waldir={wal}"]
        clone = Clone(self.instance, self.cluster)
        try:
            clone.prepare(identity, layout, links | tablespaces_of(self.data))
            clone.check_space(self.instance.query(server, SIZES))
            clone.fetch(server, identity, options)
            self.confirm(server, source)
            # The primary's configuration must not fill gaps in this server's, such as a missing include.
            configuration = with_includes(self.config_file, self.data / "postgresql.auto.conf")
            for path in entries(clone.staged):
                if any(file.is_relative_to(self.data / path.name) for file in configuration):
                    remove(path)
            self.configure_standby(primary_of(source["peers"], source["peers"]["node"]))
            clone.commit()
        finally:
            clone.finish()

    def restore_own_files(self) -> None:
        for path in self.saved.iterdir():
            remove(self.data / path.name)
            copy(path, self.data / path.name)
        primary = self.plan["copied_from"]
        self.configure_standby(primary)
        write(self.data / "standby.signal", "")
        write(self.data / CLUSTER / "pgsql_tmp.adopt", "")
        self.discard_saved_files()
        say(f"this server is now a standby of {primary['host']}:{primary['port']}")


def prestart(instance: Instance, options: argparse.Namespace) -> None:
    # The lock file is no proof: its process id is reused after a reboot, and backends outlive a killed postmaster.
    for process in running_servers():
        with contextlib.suppress(OSError):
            if (process / "cwd").samefile(instance.data):
                raise Failure(f"the server in {instance.data} is running (process {process.name})")
    Rejoin(instance, options).run(options.clone, options.own_tablespaces)


def setting(text: str) -> tuple[str, str]:
    if not (match := re.fullmatch(r"([\w.]+)=(.*)", text)):
        raise argparse.ArgumentTypeError("expected NAME=VALUE")
    return match[1], match[2]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="orochi_ctl", description=__doc__)
    commands = parser.add_subparsers(required=True, dest="command")
    create = commands.add_parser("create-standby", help="register a standby and clone it from a node's primary")
    before = commands.add_parser("prestart", help="run before every start: rewinds or clones the server if it needs that")
    for command, action in (create, create_standby), (before, prestart):
        command.add_argument("-D", "--pgdata", type=Path, required=True, help="the data directory")
        command.add_argument("--bindir", type=Path, default=Path(__file__).resolve().parent, help="PostgreSQL's bin directory (default: this program's)")
        command.set_defaults(action=action)
    create.add_argument("--primary", required=True, metavar="CONNINFO", help="a superuser's connection to the distributed database on the primary")
    create.add_argument("--host", required=True, help="the address at which the other servers will reach the standby")
    create.add_argument("--port", required=True, type=int, help="its port")
    create.add_argument("--machine", default="", help="its orochi.machine (default: the host name)")
    create.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting that differs from the primary's")
    create.add_argument("-T", "--tablespace-mapping", action="append", default=[], metavar="OLD=NEW", help="as for pg_basebackup")
    create.add_argument("--waldir", help="as for pg_basebackup")
    before.add_argument("--config-file", type=Path, help="postgresql.conf, if it is outside the data directory (default: that of the last start)")
    before.add_argument("--state-dir", type=Path, help="a persistent directory for files that are set aside (default: the data directory's parent)")
    before.add_argument("--clone", action="store_true", help="replace a standby's data even if it seems usable")
    before.add_argument("--own-tablespaces", action="store_true", help="declare that no other server, running or stopped, uses its tablespace locations")
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    os.umask(0o077)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if os.geteuid() == 0:
            raise Failure("run this command as the user of the PostgreSQL server, not as root")
        if options.action is create_standby:
            options.pgdata.mkdir(parents=True, exist_ok=True)
        options.action(Instance(options.pgdata.resolve(), options.bindir.resolve()), options)
    except (Failure, OSError, json.JSONDecodeError, KeyboardInterrupt) as error:
        sys.exit(f"orochi_ctl: error: {str(error) or 'interrupted'}")


if __name__ == "__main__":
    main()
