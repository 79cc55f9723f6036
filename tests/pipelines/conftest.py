"""Fixtures of the pipeline tests."""

import importlib.util
import random
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from harness import process
from harness.broker import Broker

ROOT = Path(__file__).parents[2]
TOOLS = {"duckdb": "duckdb", "polars": "polars", "pandas": "pandas", "avro": "fastavro", "arrow": "pyarrow", "parquet": "pyarrow.parquet"}


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    yield session
    session.close()


@pytest.fixture(name="folder")
def folder_for_files(server):
    """A directory that the server can read and write."""
    path = server.root / f"files-{random.randrange(1 << 30)}"
    path.mkdir(mode=0o755)
    process.give_away(path)
    return path


@pytest.fixture(name="broker", scope="module")
def broker_for_module():
    """A Kafka broker."""
    broker = Broker()
    try:
        yield broker.start()
    finally:
        broker.destroy()


@pytest.fixture(name="tools", scope="module")
def imported_tools():
    """Other readers and writers, which `scripts/setup parquet` installs on first use."""
    if not all(map(importlib.util.find_spec, TOOLS.values())):
        subprocess.run([ROOT / "scripts" / "setup", "parquet"], check=True)
        sys.path.append(str(ROOT / ".build" / "parquet"))
    return SimpleNamespace(**{name: importlib.import_module(module) for name, module in TOOLS.items()})
