"""Fixtures of the mirror tests."""

import pytest

from harness.mirrors import Pair, source_server


@pytest.fixture(scope="session")
def source(installation):
    server = source_server(installation)
    yield server
    server.destroy()


@pytest.fixture
def pair(source, server, database):
    """An empty source database, and an empty database with the extension."""
    source.query(f"CREATE DATABASE {database}")
    made = Pair(source, database, server, database)
    yield made
    made.drop()
    source.query(f"DROP DATABASE {database} WITH (FORCE)")
