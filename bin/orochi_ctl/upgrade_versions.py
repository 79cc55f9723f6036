"""The versions that are installed on this machine, and those that the servers and their databases use."""

import re
from pathlib import Path
from typing import NamedTuple

from .client import QUERY_TIMEOUT, Client, with_options
from .common import Failure, Json
from .configuration import read_settings
from .deployment import Address
from .programs import run

#: A database that is being dropped has the limit -2.
DATABASES = "SELECT json_build_object('names', json_agg(datname ORDER BY datname)) FROM pg_database WHERE datallowconn AND datconnlimit <> -2"
EXTENSIONS = """SELECT json_object_agg(extname, json_build_object(
        'version', extversion, 'default', default_version, 'is_alias', coalesce(comment LIKE '%provided by Orochi', false)))
    FROM pg_extension LEFT JOIN pg_available_extensions ON name = extname"""
BINDIR = "SELECT json_build_object('path', setting) FROM pg_config WHERE name = 'BINDIR'"


class Installed(NamedTuple):
    postgres: str
    orochi: str

    def __str__(self) -> str:
        return f"PostgreSQL {self.postgres} with Orochi {self.orochi}"


def control_file(bindir: Path, extension: str) -> Path:
    return Path(run(bindir / "pg_config", "--sharedir").strip(), "extension", f"{extension}.control")


def installed_versions(bindir: Path) -> Installed:
    control = {name: value for _, name, value in read_settings(control_file(bindir, "orochi"))}
    if "default_version" not in control:
        raise Failure(f"Orochi is not installed for the PostgreSQL in {bindir}: install its package")
    return Installed(re.findall(r"\d[\w.]*", run(bindir / "postgres", "--version"))[0], control["default_version"])


def query_database(client: Client, address: Address, database: str, sql: str, timeout: float | None = QUERY_TIMEOUT, **variables: object) -> Json:
    return client.programs.query(with_options(client.conninfo(address), {"dbname": database}), sql, timeout, **variables)


def databases_of(client: Client, address: Address) -> list[str]:
    return client.query(address, DATABASES)["names"]


def extensions_of(client: Client, address: Address, database: str) -> dict[str, Json]:
    return query_database(client, address, database, EXTENSIONS)


def running_bindir(client: Client, address: Address) -> Path:
    return Path(client.query(address, BINDIR)["path"]).resolve()
