"""Saves and restores a cluster and its bucket as a released version wrote them.

With that version installed, `python3 -m harness.release VERSION` in tests/ runs files/cluster-VERSION.sql and writes files/cluster-VERSION.tar.xz.
"""

import contextlib
import io
import json
import subprocess
import sys
import tarfile
from pathlib import Path

from . import process, scratch
from .cluster import Cluster
from .objects import BUCKET, ObjectServer

FILES = Path(__file__).parents[1] / "files"
#: The first is distributed; the second exists on node 1 only.
DATABASES = ("postgres", "single")
#: The Raft log stores the addresses. These are outside the blocks of ports.py.
_PORTS = (28101, 28102)


@contextlib.contextmanager
def _cluster_and_store(installation):
    with contextlib.ExitStack() as cleanup:
        store = ObjectServer().start()
        cleanup.callback(store.destroy)
        config = {**store.settings(), "orochi.mover_enabled": "off", "autovacuum": "off", "max_worker_processes": 20}
        cluster = Cluster(installation, size=len(_PORTS), config=config)
        cleanup.callback(cluster.destroy)
        for server, port in zip(cluster.servers, _PORTS, strict=True):
            server.port = port
        yield cluster, store
        assert not cluster.disasters()


def save(version):
    with _cluster_and_store(scratch.installation()) as (cluster, store), tarfile.open(FILES / f"cluster-{version}.tar.xz", "w:xz", preset=9) as archive:
        first = cluster.start().servers[0]
        assert first.scalar("SELECT orochi.version()") == version
        first.create_database(DATABASES[1])
        store.put("in/1.json", '{"id": 1}\n')
        for database in DATABASES:
            first.psql((FILES / f"cluster-{version}.sql").read_text(), database)
            process.wait_until(lambda database=database: first.query("TABLE ingested", database=database), 60, "the pipeline loads its message")
        process.wait_until(lambda: sum("/holders/" in key for key in store.stored()) == len(DATABASES), 180, "the holder lists are written", 1)
        for server in cluster.servers:
            server.stop()
            server.run("pg_resetwal", server.data)
            (server.data / "postgresql.conf").write_text("")
            (server.data / "postmaster.opts").unlink()
            archive.add(server.data, server.name)
        for key in store.stored():
            body, member = store.request("GET", f"{BUCKET}/{key}").read(), tarfile.TarInfo(f"{BUCKET}/{key}")
            member.size = len(body)
            archive.addfile(member, io.BytesIO(body))


def _adopt(directory):
    """A node refuses to run from a copy, which it recognises by inode and birth time. An upgrade in place keeps both."""
    log, member, cluster_map = (directory / name for name in ("raft.redb", "member.json", "map.json"))
    born = int(subprocess.check_output(["stat", "-c", "%.9W", log], text=True, env=process.environment()).replace(".", ""))
    member.write_text(json.dumps({**json.loads(member.read_text()), "log": {"inode": log.stat().st_ino, "made": born}}))
    cluster_map.write_text(json.dumps({**json.loads(cluster_map.read_text()), "inode": cluster_map.stat().st_ino}))


@contextlib.contextmanager
def restored(installation, version):
    """The saved cluster, running the installed library, and its object store."""
    with _cluster_and_store(installation) as (cluster, store), scratch.directory("release") as root:
        subprocess.run(["tar", "xf", FILES / f"cluster-{version}.tar.xz", "-C", root], check=True)
        for path in filter(Path.is_file, (root / BUCKET).rglob("*")):
            store.request("PUT", str(path.relative_to(root)), body=path.read_bytes())
        for server in cluster.servers:
            (root / server.name).rename(server.data)
            for path in [server.data, *server.data.rglob("*")]:
                process.give_away(path)
            _adopt(server.data / "orochi_cluster")
            server.configure(server.config)
            server.start()
        yield cluster, store


if __name__ == "__main__":
    save(sys.argv[1])
