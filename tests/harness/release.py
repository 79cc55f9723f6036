"""Saves and restores a cluster and its bucket as a released version wrote them.

With that version installed, `python3 -m harness.release VERSION` in tests/ runs the SCRIPTS and writes files/cluster-VERSION.tar.xz.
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
from .server import Server

FILES = Path(__file__).parents[1] / "files"
#: Each release adds samples of its new formats.
SCRIPTS = ("cluster-0.3.0.sql", "cluster-0.4.0.sql", "cluster-0.5.0.sql", "cluster-0.6.0.sql")
#: A database on node 2 without the extension. Node 1 mirrors its table `mirrored`.
MIRROR_SOURCE = "source"
#: The first is distributed; the second exists on node 1 only.
DATABASES = ("postgres", "single")
#: The Raft log stores the addresses. These are outside the blocks of ports.py.
_PORTS = {"node1": 28101, "node2": 28102, "standby": 28103, "witness": 28104}
#: The saved audit events do not expire, and servers that start one by one cause no failover.
_CONFIG = {"orochi.mover_enabled": "off", "autovacuum": "off", "max_worker_processes": 20, "orochi.audit_retention": "24000d", "orochi.failover_timeout": "1h"}


def _place(server):
    server.port, server.config["orochi.machine"] = _PORTS[server.name], server.name
    return server


@contextlib.contextmanager
def _cluster_and_store(installation):
    with contextlib.ExitStack() as cleanup:
        store = ObjectServer().start()
        cleanup.callback(store.destroy)
        cluster = Cluster(installation, size=2, config={**store.settings(), **_CONFIG})
        cleanup.callback(cluster.destroy)
        for server in cluster.servers:
            _place(server)
        yield cluster, store
        assert not cluster.disasters()


def _append_replicas(cluster):
    """Node 1's standby and a witness, without data directories."""
    first = cluster.servers[0]
    cluster.servers += [_place(Server(first.installation, first.config, name=name)) for name in ("standby", "witness")]
    return cluster.servers[2:]


def await_quorum(cluster):
    process.wait_until(lambda: cluster.scalar("SELECT bool_and(quorum) FROM orochi.cluster_health()") == "t", 60, "the cluster has a quorum", 0.1)


def await_standby(server):
    process.wait_until(lambda: server.query("SELECT FROM orochi.replication_status() WHERE failover_safe"), 90, "node 1 can fail over", 0.1)


def await_mirror(server):
    server.query("CALL orochi.wait_for_mirror('m', '60 s')")


def _create_mirror(target, source):
    source.psql("CREATE TABLE mirrored (id int PRIMARY KEY, word text); INSERT INTO mirrored SELECT g, g FROM generate_series(1, 100) g", MIRROR_SOURCE)
    target.query("SELECT orochi.create_mirror('m', %s, allow_unlimited_wal => true)", (source.dsn(MIRROR_SOURCE),))
    await_mirror(target)
    source.psql("DELETE FROM mirrored WHERE id > 90", MIRROR_SOURCE)
    await_mirror(target)


def _is_covered(server, database):
    """Another session's snapshot can keep CREATE INDEX from marking the blocks all-visible."""
    indexes = "pg_class c JOIN pg_am a ON a.oid = relam AND amname = 'columnstore'"
    server.psql(f"VACUUM indexed, indexed_codes; SELECT orochi.columnstore_refresh(c.oid) FROM {indexes}", database)
    return server.scalar(f"SELECT bool_and(coverage = 1) FROM {indexes}, LATERAL orochi.columnstore_status(c.oid)", database=database) == "t"


def save(version):
    with _cluster_and_store(scratch.installation()) as (cluster, store), tarfile.open(FILES / f"cluster-{version}.tar.xz", "w:xz", preset=9) as archive:
        first = cluster.start().servers[0]
        assert first.scalar("SELECT orochi.version()") == version
        first.create_database(DATABASES[1])
        cluster.servers[1].create_database(MIRROR_SOURCE, extension=False)
        store.put("in/1.json", '{"id": 1}\n')
        for database in DATABASES:
            for script in SCRIPTS:
                first.psql((FILES / script).read_text(), database)
            process.wait_until(lambda database=database: first.query("TABLE ingested", database=database), 60, "the pipeline loads its message")
            process.wait_until(lambda database=database: _is_covered(first, database), 60, "the columnstore indexes cover their tables", 0.5)
        process.wait_until(lambda: sum("/holders/" in key for key in store.stored()) == len(DATABASES), 180, "the holder lists are written", 1)
        # Discarding the WAL keeps the archive small, and is only possible before there is a standby or a replication slot.
        for server in cluster.servers:
            server.stop()
            server.run("pg_resetwal", server.data)
            server.start()
        await_quorum(cluster)
        _create_mirror(*cluster.servers)
        standby, witness = _append_replicas(cluster)
        witness.init().start().query("CREATE EXTENSION orochi")
        first.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
        standby.run("orochi_ctl", "create-standby", "-D", standby.data, "--primary", first.dsn(), "--host", "127.0.0.1", "--port", standby.port,
                    "--machine", standby.name)
        await_standby(standby.start())
        for server in cluster.servers:
            server.stop()
            (server.data / "postgresql.conf").write_text("")
            (server.data / "postmaster.opts").unlink()
        witness.run("pg_resetwal", witness.data)
        # The servers' copies of a file are adjacent, so that they compress to little more than one.
        files = [(path.relative_to(server.data), server.name, path) for server in cluster.servers for path in (server.data, *server.data.rglob("*"))]
        for relative, name, path in sorted(files):
            archive.add(path, name / relative, recursive=False)
        for key in store.stored():
            body, member = store.request("GET", f"{BUCKET}/{key}").read(), tarfile.TarInfo(f"{BUCKET}/{key}")
            member.size = len(body)
            archive.addfile(member, io.BytesIO(body))


def _adopt(directory):
    """A node refuses to run from a copy, which it recognises by inode and birth time. An upgrade in place keeps both."""
    log, member, cluster_map = (directory / name for name in ("raft.redb", "member.json", "map.json"))
    born = int(subprocess.check_output(["stat", "-c", "%.9W", log], text=True, env=process.environment()).replace(".", ""))
    member.write_text(json.dumps({**json.loads(member.read_text()), "log": {"inode": log.stat().st_ino, "made": born}}))
    if cluster_map.exists():
        cluster_map.write_text(json.dumps({**json.loads(cluster_map.read_text()), "inode": cluster_map.stat().st_ino}))


@contextlib.contextmanager
def restored(installation, version):
    """The saved cluster, running the installed library, and its object store. Since 0.3.0, node 1's standby and a witness follow the two nodes."""
    with _cluster_and_store(installation) as (cluster, store), scratch.directory("release") as root:
        subprocess.run(["tar", "xf", FILES / f"cluster-{version}.tar.xz", "-C", root], check=True)
        for path in filter(Path.is_file, (root / BUCKET).rglob("*")):
            store.request("PUT", str(path.relative_to(root)), body=path.read_bytes())
        if (root / "standby").exists():
            _append_replicas(cluster)
        for server in cluster.servers:
            (root / server.name).rename(server.data)
            for path in [server.data, *server.data.rglob("*")]:
                process.give_away(path)
            _adopt(server.data / "orochi_cluster")
            server.configure(server.config)
        # A primary with a standby accepts no login until other members have confirmed it.
        for server in reversed(cluster.servers):
            server.start()
        await_quorum(cluster)
        yield cluster, store


if __name__ == "__main__":
    save(sys.argv[1])
