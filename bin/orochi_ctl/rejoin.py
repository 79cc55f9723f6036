"""Turns a superseded primary, or a standby that cannot catch up, into a standby of the current primary."""

import argparse
import contextlib
import hashlib
import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .archive import Archiver
from .clone import Clone
from .common import Failure, Json, retry, say
from .configuration import CONFIGURATION_FILES, RECOVERY_DEFAULTS, configure, find_config_file, reset_settings, with_includes
from .files import copy, entries, remove, sync, walk, write
from .members import CLUSTER, DESCRIBE, LAYOUT, conninfo, primary_of, slot_name
from .ownership import DATABASE_FILES, SERVER_FILES, WAL_FILES, Ownership, check_exclusive, other_user, tablespaces_of
from .programs import Instance
from .wal import segment_start

#: Seconds for which a member may be silent, and a new primary may still be in recovery.
ANSWER_TIMEOUT = 3
PROMOTION_TIMEOUT = 10
#: Seconds in which a primary stops depending on a stopped standby, and recreates a replication slot.
RELEASE_TIMEOUT = 10
SLOT_TIMEOUT = 30
#: A standby that cannot continue with its data leaves this file.
CLONE_REQUEST = "pgsql_tmp.clone"
SIZES = "SELECT json_object_agg(oid, coalesce(pg_tablespace_size(oid), 0)) FROM pg_tablespace"
#: Unlike a catalog query, COPY fails on a fenced primary.
CHECK_FENCE = "COPY (SELECT WHERE false) TO STDOUT"
DROP_LOST_SLOT = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = :'slot' AND wal_status = 'lost'"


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
        self.config_file = options.config_file or find_config_file(self.data, self.cluster.parent / "postmaster.opts")
        self.archiver = Archiver(instance, self.config_file, self.state.with_suffix(".unarchived"), options.archive_timeout)
        #: The description of the node's primary, if `find_source` has reached it.
        self.primary: Json | None = None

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
        identity, began = self.read("member.json"), time.monotonic()
        # psql repeats the lookup, which takes seconds while a name server is silent.
        with contextlib.suppress(OSError, UnicodeError):
            socket.getaddrinfo(peer["host"], None)
        with contextlib.suppress(Failure):
            answer = self.instance.query(conninfo(peer, identity), DESCRIBE, ANSWER_TIMEOUT + time.monotonic() - began)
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
            answers = list(filter(None, pool.map(self.ask, [peer for peer in known["members"] if peer["member"] != me])))
        newest = max([known, *(answer["peers"] for answer in answers)], key=lambda peers: peers["version"])
        primaries = [peer["member"] for peer in newest["members"] if peer["node"] == known["node"] and peer["role"] == "primary"]
        self.primary = next((answer for answer in answers if answer["member"] in primaries), None)
        deadline = time.monotonic() + PROMOTION_TIMEOUT
        while self.is_dispensable(newest) and time.monotonic() < deadline and (source := self.ask(primary_of(newest, known["node"]))):
            newest = max(newest, source["peers"], key=lambda peers: peers["version"])
            if self.is_source(source) and primary_of(newest, known["node"])["member"] == source["member"]:
                return source
            time.sleep(0.1)
        return None

    def await_source(self) -> Json | None:
        """A standby that has just shut down is still in sync."""
        deadline = time.monotonic() + RELEASE_TIMEOUT
        while not (source := self.find_source()) and self.primary and time.monotonic() < deadline:
            time.sleep(0.5)
        return source

    def clear_clone_request(self) -> None:
        remove(self.cluster / CLONE_REQUEST)

    def run(self, must_clone: bool, owns_tablespaces: bool) -> None:
        if Clone(self.instance, self.cluster).finish():
            say("finished an interrupted clone")
            self.clear_clone_request()
        if owns_tablespaces and not self.plan and self.is_member():
            for oid, location in tablespaces_of(self.data).items():
                if other := other_user(self.data, location):
                    raise Failure(f"the server in {other} also uses {location}: omit --own-tablespaces")
                Ownership(self.data, self.cluster).claim(oid, location)
        if "copied_from" in self.plan:
            return self.restore_own_files()
        must_clone |= bool(self.plan)
        if not (self.data / "standby.signal").exists():
            self.clear_clone_request()
        is_requested = (self.cluster / CLONE_REQUEST).exists()
        find = self.await_source if is_requested else self.find_source
        source = find() if self.plan or self.is_member() else None
        if source is None:
            if self.plan:
                raise Failure(f"the primary is needed to finish an interrupted copy; if you have restored {self.data} instead, remove {self.state}")
            if must_clone:
                raise Failure("cannot clone: this server is in sync or not a standby, or its primary is unreachable")
            if is_requested:
                say("postponing the clone that the server has requested: it is still in sync, or its primary is unreachable")
            # If it has been superseded, it stays closed, and the others may need its vote.
            return None
        must_clone |= is_requested
        identity, primary = self.read("member.json"), primary_of(source["peers"], source["peers"]["node"])
        # With this name, a fenced primary refuses the connection.
        server = conninfo(primary, identity, "orochi_ctl")
        self.archiver.retry_kept(server)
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
        if not self.plan and not (self.data / "standby.signal").exists():
            self.archiver.rescue(server, source["timeline"])
        no_sync = ["--no-sync"] * (not source["fsync"])
        if must_clone or not self.can_rewind(layout) or not self.rewind(server, source, no_sync):
            self.clone(server, source, layout, no_sync)
            self.clear_clone_request()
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
        for path in (self.data / "pg_wal").glob(source["timeline"] + "[0-9A-F]" * 16):
            with path.open("rb") as segment:
                # The address in the page header, which in a recycled segment does not match the name.
                size, address = path.stat().st_size, int.from_bytes(segment.read(16)[8:], sys.byteorder)
            if address == segment_start(path.name, size) >= segment_start(source["oldest_segment"], size):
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
            is_foreign = SERVER_FILES.fullmatch(path.name) and path.parent != self.data / CLUSTER / "pgsql_tmp.unarchived"
            if is_foreign or os.path.ismount(path) or path.is_file() and path.stat().st_nlink > 1:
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

    def check_slot(self, server: str, slot: str) -> None:
        """The primary's worker recreates a missing slot, but in version 0.3.0 not an invalidated one."""
        if self.instance.query(server, f"{DROP_LOST_SLOT}; {DESCRIBE}", slot=slot)["slots"].get(slot, "lost") == "lost":
            raise Failure(f"the primary has no usable slot {slot}")

    def clone(self, server: str, source: Json, layout: Json, options: list[str]) -> None:
        say("copying all data from the primary")
        identity = self.read("member.json")
        for path in entries(self.data):
            if DATABASE_FILES.fullmatch(path.name) and path.name != "pg_wal" and os.path.ismount(path):
                raise Failure(f"cannot replace {path}, which is a mount point: unmount it, or run create-standby with a new directory")
        retry("the replication slot", SLOT_TIMEOUT, lambda: self.check_slot(server, slot_name(identity)))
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
                if path.name in CONFIGURATION_FILES or any(file.is_relative_to(self.data / path.name) for file in configuration):
                    remove(path)
            self.configure_standby(primary_of(source["peers"], source["peers"]["node"]))
            clone.commit()
        finally:
            clone.finish()

    def restore_own_files(self) -> None:
        # These are the primary's, and would be mistaken for this server's if it has its own elsewhere.
        for name in CONFIGURATION_FILES:
            remove(self.data / name)
        for path in self.saved.iterdir():
            remove(self.data / path.name)
            copy(path, self.data / path.name)
        primary = self.plan["copied_from"]
        self.configure_standby(primary)
        write(self.data / "standby.signal", "")
        write(self.data / CLUSTER / "pgsql_tmp.adopt", "")
        self.discard_saved_files()
        say(f"this server is now a standby of {primary['host']}:{primary['port']}")
