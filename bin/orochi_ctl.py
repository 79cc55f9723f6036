#!/usr/bin/python3
"""Creates standbys of Orochi nodes, and turns superseded primaries into standbys. Run it as the user of the PostgreSQL server."""

import argparse
import contextlib
import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CLUSTER = "orochi_cluster"
#: Seconds for which a member may be silent, and a new primary may still be in recovery.
ANSWER_TIMEOUT = 3
PROMOTION_TIMEOUT = 10
#: What belongs to the database rather than to this server. Everything else in the data directory survives a rewind.
DATABASE_FILES = re.compile(
    r"base|global|PG_VERSION|pg_(commit_ts|dynshmem|logical|multixact|notify|replslot|serial|snapshots|stat|stat_tmp|subtrans|tblspc|twophase|wal|xact)"
    r"|backup_(label|manifest).*|tablespace_map.*|postmaster\..*|.*\.signal|promote|lost\+found")
#: A connection to a vanished host fails within half a minute.
KEEPALIVES = {"keepalives_idle": 10, "keepalives_interval": 5, "keepalives_count": 3}

#: Fails on a server whose Raft member does not run.
DESCRIBE = f"""SELECT json_build_object(
    'cluster', pg_read_file('{CLUSTER}/member.json')::json->'cluster', 'member', (SELECT member FROM orochi.raft_node_status()),
    'peers', pg_read_file('{CLUSTER}/peers.json')::json, 'fsync', current_setting('fsync')::boolean,
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'oldest_segment', (SELECT min(right(name, 16) COLLATE "C") FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{{24}}$'),
    'slots', (SELECT coalesce(json_object_agg(slot_name, wal_status), '{{}}') FROM pg_replication_slots),
    'tablespaces', (SELECT json_object_agg(oid, pg_tablespace_location(oid)) FROM pg_tablespace))"""
CONFIGURATION = """SELECT json_build_object(
    'pg_hba.conf', pg_read_file(current_setting('hba_file')), 'pg_ident.conf', pg_read_file(current_setting('ident_file'), 0, 1000000, true),
    'listen_addresses', current_setting('listen_addresses'),
    'settings', (SELECT json_object_agg(name, setting ORDER BY seqno) FROM pg_file_settings WHERE sourcefile NOT LIKE '%/postgresql.auto.conf'))"""
#: A standby must not inherit these.
PRIMARY_PATHS = dict.fromkeys(["data_directory", "hba_file", "ident_file", "external_pid_file"])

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


def configure(file: Path, settings: Json) -> None:
    """The value None removes a setting."""
    lines = file.read_text(errors="surrogateescape").splitlines() if file.exists() else []
    kept = [line for line in lines if line.split("=")[0].strip() not in settings]
    write(file, "\n".join([*kept, *(f"{name} = {quote(value)}" for name, value in settings.items() if value is not None), ""]))


def primary_of(peers: Json, node: int) -> Json:
    return next(peer for peer in peers["members"] if peer["node"] == node and peer["role"] == "primary")


def slot_name(identity: Json) -> str:
    return f"orochi_{identity['member']}"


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

    def clone(self, server: str, identity: Json, options: list[str]) -> None:
        self.run("pg_basebackup", "-D", self.data, "-d", server, "-w", "--checkpoint=fast", "--no-manifest", "--slot", slot_name(identity), *options)

    def follow(self, primary: Json, identity: Json) -> None:
        slot = slot_name(identity)
        configure(self.data / "postgresql.auto.conf", {"primary_conninfo": conninfo(primary, identity, slot), "primary_slot_name": slot})
        write(self.data / "standby.signal", "")


def create_standby(instance: Instance, options: argparse.Namespace) -> None:
    data = instance.data
    if any(data.iterdir()):
        raise Failure(f"{data} is not empty; if an interrupted run has left it, remove it")
    if re.search(r"\bpassword\s*=|://[^/@]*:[^/@]*@", options.primary):
        raise Failure("put the password into the password file (~/.pgpass): the standby needs it there too")
    data.chmod(0o700)
    identity = instance.query(options.primary, "SELECT orochi.add_standby(:'host', :port)", host=options.host, port=options.port)["invitation"]
    try:
        source, configuration = (instance.query(options.primary, sql) for sql in (DESCRIBE, CONFIGURATION))
        primary = primary_of(source["peers"], source["peers"]["node"])
        extra = [f"--tablespace-mapping={mapping}" for mapping in options.tablespace_mapping] + [f"--waldir={options.waldir}"] * bool(options.waldir)
        # Through the address and role that the standby will use, so that a mistake shows now.
        instance.clone(conninfo(primary, identity), identity, extra + ["--no-sync"] * (not source["fsync"]))
        # Debian keeps the configuration outside the data directory.
        configure(data / "postgresql.conf", ({} if (data / "postgresql.conf").exists() else configuration["settings"]) | PRIMARY_PATHS)
        for name in ("pg_hba.conf", "pg_ident.conf"):
            if not (data / name).exists():
                write(data / name, configuration[name] or "")
        # A query that delays replay also delays promotion.
        own = {"port": options.port, "orochi.machine": options.machine, "max_standby_streaming_delay": "1s"}
        if not {"*", "0.0.0.0", "::", options.host} & set(re.split(r"[\s,]+", configuration["listen_addresses"])):
            own["listen_addresses"] = options.host
        configure(data / "postgresql.auto.conf", own | dict(options.set))
        instance.follow(primary, identity)
        empty(data / CLUSTER)
        write(data / CLUSTER / "invitation.json", json.dumps(identity))
    except BaseException:
        empty(data)
        try:
            instance.query(options.primary, "SELECT orochi.remove_replica(:member)", member=identity["member"])
        except Failure:
            say(f"member {identity['member']} is still registered: rerun this command, or call orochi.remove_replica()")
        raise
    say(f"member {identity['member']} is a standby of node {primary['node']}; start its server")


class Rejoin:
    """Replaces the database with the primary's, and keeps this server's own files.

    Those are saved first. Once `plan.json` exists beside them, the data directory counts as damaged until that file says that the copy is complete.
    """

    def __init__(self, instance: Instance, options: argparse.Namespace) -> None:
        self.instance, self.data = instance, instance.data
        self.state = (options.state_dir or self.data.parent).resolve() / f"{self.data.name}.rejoin"
        if self.state.is_relative_to(self.data):
            raise Failure("--state-dir must be outside the data directory")
        self.saved, self.plan_file = self.state / "files", self.state / "plan.json"
        self.config = [f"--config-file={options.config_file.resolve()}"] if options.config_file else []
        self.cluster = self.data / CLUSTER
        if self.plan_file.exists() and self.has_new_identity():
            self.plan_file.unlink()
        self.plan: Json = json.loads(self.plan_file.read_text()) if self.plan_file.exists() else {}
        if self.plan:
            self.cluster = self.saved / CLUSTER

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

    def find_source(self) -> Json | None:
        """The description of this node's running primary, if this server is a standby that the node does not depend on."""
        me, known = self.read("member.json")["member"], self.read("peers.json")
        if known["node"] is None or not any(peer["node"] == known["node"] and peer["role"] == "standby" for peer in known["members"]):
            return None
        with ThreadPoolExecutor(16) as pool:
            answers = pool.map(self.ask, [peer for peer in known["members"] if peer["member"] != me])
            newest = max([known, *(answer["peers"] for answer in answers if answer)], key=lambda peers: peers["version"])

        def is_dispensable(peers: Json) -> bool:
            return any(peer["member"] == me and peer["role"] == "standby" and not peer["in_sync"] for peer in peers["members"])

        deadline = time.monotonic() + PROMOTION_TIMEOUT
        while is_dispensable(newest) and time.monotonic() < deadline and (source := self.ask(primary_of(newest, known["node"]))):
            newest = max(newest, source["peers"], key=lambda peers: peers["version"])
            if source["timeline"] and is_dispensable(source["peers"]) and primary_of(newest, known["node"])["member"] == source["member"]:
                return source
            time.sleep(0.1)
        return None

    def run(self, must_clone: bool) -> None:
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
                return self.instance.follow(primary, identity)
            must_clone = True
        # pg_rewind cannot tell two timelines with the same number apart.
        must_clone |= (self.data / "pg_wal" / f"{source['timeline']}.history").exists()
        if not (must_clone or self.config or (self.data / "postgresql.conf").exists()):
            raise Failure(f"{self.data} has no postgresql.conf: pass --config-file")
        # Before anything is changed. pg_rewind of version 15 reads the timeline from the last checkpoint.
        self.instance.run("psql", "-Xw", "-d", f"{server} replication=true", "-c", "IDENTIFY_SYSTEM")
        self.instance.query(server, "CHECKPOINT")
        self.save_own_files(source)
        no_sync = ["--no-sync"] * (not source["fsync"])
        if must_clone or has_lost_wal or not self.rewind(server, no_sync):
            self.clone(server, source, no_sync)
        self.plan["copied_from"] = primary
        write(self.plan_file, json.dumps(self.plan))
        return self.restore_own_files()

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

    def save_own_files(self, source: Json) -> None:
        if not self.plan:
            remove(self.state)
            self.saved.mkdir(parents=True)
            for path in self.data.iterdir():
                if not DATABASE_FILES.fullmatch(path.name):
                    copy(path, self.saved / path.name)
            sync(self.saved)
            links = [self.data / "pg_wal", *(self.data / "pg_tblspc").iterdir()]
            major = (self.data / "PG_VERSION").read_text().strip()
            self.plan = {"source": source["member"], "major": major, "links": {path.name: str(path.resolve()) for path in links if path.is_symlink()}}
            write(self.plan_file, json.dumps(self.plan))
            sync(self.state.parent)
            self.cluster = self.saved / CLUSTER

    def rewind(self, server: str, options: list[str]) -> bool:
        # pg_rewind fails on read-only files, such as keys. The saved ones keep their mode.
        for path in (self.data / saved.relative_to(self.saved) for saved in self.saved.rglob("*") if not saved.is_symlink()):
            if not os.access(path, os.W_OK):
                with contextlib.suppress(PermissionError):
                    path.chmod(path.stat().st_mode | 0o200)
        try:
            # pg_rewind's own crash recovery would recycle WAL that it needs.
            self.instance.run("postgres", "--single", "-D", self.data, *self.config, "--wal_keep_size=1000TB", "template1")
            self.instance.run("pg_rewind", "-D", self.data, "--source-server", server, *self.config, *options)
        except Failure as failure:
            say(str(failure))
            return False
        return True

    def clone(self, server: str, source: Json, options: list[str]) -> None:
        say("copying all data from the primary")
        identity = self.read("member.json")
        # This also shows that the primary is still there, before anything is deleted. Its worker creates the slot again.
        self.instance.query(server, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = :'slot' AND wal_status = 'lost';"
                            "SELECT pg_sleep(1)", slot=slot_name(identity))
        empty(self.data)
        for name, target in self.plan["links"].items():
            for path in Path(target).glob("*" if name == "pg_wal" else f"PG_{self.plan['major']}_*"):
                remove(path)
            if name == "pg_wal":
                options = [*options, f"--waldir={target}"]
            elif name in source["tablespaces"]:
                options = [*options, "--tablespace-mapping=" + "=".join(path.replace("=", "\\=") for path in (source["tablespaces"][name], target))]
        self.instance.clone(server, identity, options)

    def restore_own_files(self) -> None:
        for path in self.saved.iterdir():
            remove(self.data / path.name)
            copy(path, self.data / path.name)
        primary = self.plan["copied_from"]
        self.instance.follow(primary, self.read("member.json"))
        write(self.data / CLUSTER / "pgsql_tmp.adopt", "")
        self.plan_file.unlink()
        sync(self.state)
        remove(self.state)
        say(f"this server is now a standby of {primary['host']}:{primary['port']}")


def prestart(instance: Instance, options: argparse.Namespace) -> None:
    # The lock file is no proof: its process id is reused after a reboot, and backends outlive a killed postmaster.
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "comm").read_text().strip() in ("postgres", "postmaster") and (process / "cwd").samefile(instance.data):
                raise Failure(f"the server in {instance.data} is running (process {process.name})")
    Rejoin(instance, options).run(options.clone)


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
    before.add_argument("--config-file", type=Path, help="postgresql.conf, if it is outside the data directory")
    before.add_argument("--state-dir", type=Path, help="a persistent directory for files that are set aside (default: the data directory's parent)")
    before.add_argument("--clone", action="store_true", help="replace a standby's data even if it seems usable")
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
