"""A private PostgreSQL installation, in which a test can install and remove the alias extensions without disturbing others."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from .server import Installation, Server

ROOT = Path(__file__).resolve().parents[2]


def install_tools(installation):
    """The part of `make install` that enables the alias."""
    subprocess.run([ROOT / "scripts/install-tools"], env={**os.environ, "PG_CONFIG": str(installation.pg_config)}, check=True)


@contextlib.contextmanager
def private_installation(original):
    """A copy of an installation that consists of links."""
    with tempfile.TemporaryDirectory(prefix="orochi-alias-") as root:
        Path(root).chmod(0o755)
        for directory in (original.bindir, original.sharedir, original.libdir):
            shutil.copytree(directory, f"{root}{directory}", copy_function=os.symlink)
        # These programs find the other directories relative to their own resolved path.
        for program in (original.bindir / "postgres", original.bindir / "pg_config"):
            Path(f"{root}{program}").unlink()
            shutil.copy(program, f"{root}{program}")
        private = Installation(f"{root}{original.bindir}/pg_config")
        assert private.sharedir.is_relative_to(Path(root).resolve())
        yield private


@contextlib.contextmanager
def server_with_alias(original):
    """A started server whose installation has the aliases, even if `original` has the real extensions."""
    with private_installation(original) as private:
        for control in ROOT.glob("sql/*/*.control"):
            (private.sharedir / "extension" / control.name).unlink(missing_ok=True)
        install_tools(private)
        server = Server(private, name="alias")
        try:
            yield server.init().start()
            assert not server.disasters()
        finally:
            server.destroy()
