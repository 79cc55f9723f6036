"""Replaces a server's database with a base backup of its primary."""

import json
import os
import secrets
import shutil
from collections import Counter
from pathlib import Path

from .common import Failure, Json, say
from .files import entries, remove, sync, write
from .members import slot_name
from .ownership import DATABASE_FILES, WAL_FILES, Ownership, check_exclusive, declared_location, other_user, tablespaces_of
from .programs import Instance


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
