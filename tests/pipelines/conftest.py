"""Fixtures of the pipeline tests."""

import random

import pytest

from harness import process
from harness.broker import Broker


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
