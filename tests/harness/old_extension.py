"""Installs the SQL objects of a released version under the current library."""

import os
import shutil
from pathlib import Path

FILES = Path(__file__).parents[1] / "files"


def create_extension(server, version, database="postgres"):
    """The script has a name of its own, because other pytest processes share the installation."""
    alias = f"{version}.{os.getpid()}"
    script = server.installation.sharedir / "extension" / f"orochi--{alias}.sql"
    shutil.copy(FILES / f"orochi--{version}.sql", script)
    try:
        server.query(f"CREATE EXTENSION orochi VERSION '{alias}'", database=database)
    finally:
        script.unlink()
    server.query("UPDATE pg_extension SET extversion = %s WHERE extname = 'orochi'", (version,), database)
