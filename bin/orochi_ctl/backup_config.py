"""What backup setup records on each machine, and the pgBackRest configuration that follows from it."""

import argparse
import json
import os
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from .common import Failure, Json
from .deployment import ETC, MANIFEST, SOCKETS, USER, Deployment
from .generations import INITIAL

#: Empty after backup disable.
BACKUP_FILE = "backup.json"
#: In each data directory, for the extension's health check and object retention.
STATUS_FILE = "orochi_backup.json"
#: Likewise: the WAL that was given up during an outage of the repository.
DISCARDED_FILE = "orochi_discarded_wal.json"
#: In the data directories of restore --copy: the repository of the original.
COPY_FILE = "orochi_copy.json"
PGBACKREST_FILE = "pgbackrest.conf"
AUTHORITY_FILE = "repository-ca.crt"
DAY = 24 * 3600
#: The options of pgBackRest that do not interfere with those that orochi_ctl sets.
ALLOWED_OPTION = re.compile(r"repo1-(s3-(?!bucket)|storage-|cipher-|bundle|block).*|compress-.*|process-max|buffer-size|(io|db|protocol|archive)-timeout")
SCHEDULE = ("keep_days", "backup_interval", "full_interval", "point_interval", "start_at", "wal_limit")


def config_directory() -> Path:
    return Deployment.load().shared if MANIFEST.exists() else ETC


@dataclass
class BackupConfig:
    """The same on all machines of a cluster. Intervals are in seconds."""

    repository: str
    options: dict[str, str] = field(default_factory=dict)
    #: The contents of repo1-storage-ca-file.
    authority: str = ""
    keep_days: int = 14
    backup_interval: int = DAY
    full_interval: int = 7 * DAY
    point_interval: int = 300
    #: Seconds after midnight UTC.
    start_at: int = 2 * 3600
    #: For a server outside a deployment: its `data` directory, systemd `unit` and `database`.
    standalone: dict[str, str] = field(default_factory=dict)
    #: Megabytes of WAL that a server keeps while archiving fails. None is a share of its volume.
    wal_limit: int | None = None
    generation: str = INITIAL
    #: The earlier generations that this one continues, beginning with the oldest.
    ancestors: list[str] = field(default_factory=list)

    @staticmethod
    def parse(record: Json) -> "BackupConfig":
        try:
            return BackupConfig(**record)
        except TypeError:
            raise Failure(f"{BACKUP_FILE} has an unknown format: install the same version of Orochi on all machines") from None

    @staticmethod
    def find() -> "BackupConfig | None":
        file = config_directory() / BACKUP_FILE
        return BackupConfig.parse(json.loads(text)) if file.exists() and (text := file.read_text()) else None

    @staticmethod
    def load() -> "BackupConfig":
        if not (config := BackupConfig.find()):
            raise Failure("backups are not set up on this machine: run orochi_ctl backup setup")
        return config

    @staticmethod
    def of_options(options: argparse.Namespace, earlier: "BackupConfig | None") -> "BackupConfig":
        """Omitted options keep their earlier values."""
        if not (earlier or options.repository):
            raise Failure("backups are not set up on this machine: pass --repository")
        config = earlier or BackupConfig(options.repository)
        if options.repository not in (None, config.repository):
            config = replace(config, repository=options.repository, options={}, authority="", generation=INITIAL, ancestors=[])
        config = replace(config, **{name: value for name in SCHEDULE if (value := getattr(options, name, None)) is not None})
        if options.options_file:
            config.options = read_options(options.options_file)
            authority = config.options.pop("repo1-storage-ca-file", None)
            config.authority = (options.options_file.parent / authority).read_text() if authority else ""
        config.standalone = config.standalone | {name: str(value) for name in ("data", "unit", "database") if (value := getattr(options, name, None))}
        if config.standalone and not {"data", "unit"} <= config.standalone.keys():
            raise Failure("a standalone server needs both -D and --unit")
        if config.standalone and MANIFEST.exists():
            raise Failure("this machine belongs to a deployment: omit -D, --unit and --database")
        return config

    @property
    def directory(self) -> Path | None:
        return Path(self.repository) if self.repository.startswith("/") else None

    @property
    def lineage(self) -> list[str]:
        return [*self.ancestors, self.generation]

    def check_writable(self) -> None:
        """For the servers' user."""
        if self.directory and not (self.directory.is_dir() and os.access(self.directory, os.R_OK | os.W_OK)):
            raise Failure(f"{self.directory} is not a directory that {USER} can write: create or mount it")

    def schedule(self) -> dict[str, int | None]:
        return {name: getattr(self, name) for name in SCHEDULE}

    def files(self) -> dict[str, str]:
        """Those of `config_directory`."""
        bucket, _, prefix = self.repository.removeprefix("s3://").partition("/")
        settings = {
            "repo1-path": f"/{prefix}", **({"repo1-type": "s3", "repo1-s3-bucket": bucket} if bucket else {}),
            "repo1-retention-full-type": "time", "repo1-retention-full": self.keep_days, "repo1-bundle": "y", "compress-type": "lz4", "start-fast": "y",
            "log-level-file": "off", "log-level-console": "off", "log-level-stderr": "warn", "log-timestamp": "n", "lock-path": SOCKETS / "pgbackrest",
            # A new primary would continue a backup that the former one is still writing.
            "resume": "n", **self.options}
        lines = ["# Generated by orochi_ctl backup setup.", "[global]", *(f"{name}={value}" for name, value in settings.items()), ""]
        return {AUTHORITY_FILE: self.authority, PGBACKREST_FILE: "\n".join(lines), BACKUP_FILE: json.dumps(asdict(self), indent=2)}


def read_options(file: Path) -> dict[str, str]:
    """Errors omit the values, which may be secret."""
    options = {}
    for number, line in enumerate(map(str.strip, file.read_text(errors="replace").splitlines()), 1):
        if line and not line.startswith("#"):
            if not (match := re.fullmatch(r"([a-z\d-]+)\s*=\s*(.+)", line)):
                raise Failure(f"line {number} of {file} is not NAME=VALUE")
            if not ALLOWED_OPTION.fullmatch(match[1]):
                raise Failure(f"{file} cannot set {match[1]}: use only pgBackRest's options for S3, encryption, compression, processes and timeouts")
            options[match[1]] = match[2]
    return options
