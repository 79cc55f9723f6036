"""Hypertables work wherever Orochi is listed in shared_preload_libraries."""

import pytest

from harness import settings

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.parametrize("libraries", ["pg_stat_statements, orochi", "orochi, pg_stat_statements"])
def test_copy_creates_chunks(installation, make_server, libraries):
    if not installation.has_library("pg_stat_statements"):
        pytest.skip("the server has no pg_stat_statements")
    server = make_server(preload=libraries)
    server.query("CREATE EXTENSION orochi; CREATE TABLE m (step int NOT NULL); SELECT orochi.create_hypertable('m', 'step', 10)")
    server.psql("COPY m FROM STDIN;\n1\n11\n21\n\\.\n")
    assert server.query("SELECT sum(step), count(DISTINCT tableoid) FROM m") == [("33", "3")]
