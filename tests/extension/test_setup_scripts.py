"""What the scripts report when a dependency is missing or wrong."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.once]
SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"


def failure(cache, script, *arguments, **variables):
    done = subprocess.run([SCRIPTS / script, *arguments], env={**os.environ, "OROCHI_CACHE_DIR": cache, **variables}, capture_output=True, text=True)
    assert done.returncode == 1, done.stdout
    return done.stderr


@pytest.mark.parametrize(("version", "expected"), [(None, "was not found"), ("14.9", "is of PostgreSQL 14.9"), ("17.2", "server headers of PostgreSQL 17.2")])
def test_without_apt(tmp_path, version, expected):
    for program in "bash", "basename", "dirname", "id", "make", "realpath", "sed", "sort":
        (tmp_path / program).symlink_to(shutil.which(program))
    config = tmp_path / "pg_config"
    if version:
        config.write_text(f"#!/bin/sh\necho PostgreSQL {version}\n")
        config.chmod(0o755)
    message = failure(tmp_path, "setup", "build", PATH=tmp_path, PG_CONFIG=config)
    assert expected in message and "program cmake" in message and "files of openssl" in message
    assert "program make" not in message


def test_postgres_source_is_verified(tmp_path, installation):
    tarball = tmp_path / "other.tar.bz2"
    variables = {"PG_CONFIG": installation.pg_config, "OROCHI_POSTGRES_URL": tarball.as_uri()}
    assert "could not download" in failure(tmp_path, "build-postgres", "18", **variables)
    tarball.write_text("another release")
    assert "checksum" in failure(tmp_path, "build-postgres", "18", **variables)
