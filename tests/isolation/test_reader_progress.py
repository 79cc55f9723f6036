"""Readers do not starve while multi-node commits overlap. benches/cluster/distant_reads.py limits their latency."""

import pytest

from harness import process, settings
from harness.actors import Cast
from harness.isolation.busy_cluster import distant_cluster, multi_node_readers, point_readers, writing

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

READS = settings.size(10, 200)


@pytest.mark.slow
@pytest.mark.parametrize("delay", ["distance_ms", "flush_ms"])
def test_no_read_fails(installation, delay):
    with distant_cluster(installation, **{delay: 30}) as cluster:
        readers = multi_node_readers(cluster) + point_readers(cluster)
        with writing(cluster), Cast(readers):
            dump = cluster.servers[0].run("pg_dump", "-d", cluster.servers[0].dsn(), check=False)
            process.wait_until(lambda: dump.returncode or all(reader.errors or reader.turns >= READS for reader in readers), 300, "the readers finish")
        errors = [f"{reader.name}: {count} of {reader.turns}: {message}" for reader in readers for message, count in reader.errors.items()]
        assert not errors and dump.returncode == 0, "\n".join([*errors, dump.stderr])
