"""The cluster's members: how to reach them, and the queries that describe them."""

import re
from pathlib import Path

from .common import Failure, Json, quote

CLUSTER = "orochi_cluster"
#: Makes max_connections the default of max_prepared_transactions, so that the server can become a node without a restart.
EXPECTED = "orochi_cluster.expected"
#: A connection to a vanished host fails within half a minute.
KEEPALIVES = {"keepalives_idle": 10, "keepalives_interval": 5, "keepalives_count": 3}
#: A standby cannot replay WAL while one of these is lower than on its primary. The values are pg_controldata's names.
REPLAY_LIMITS = {"max_connections": "max_connections", "max_worker_processes": "max_worker_processes", "max_wal_senders": "max_wal_senders",
                 "max_prepared_transactions": "max_prepared_xacts", "max_locks_per_transaction": "max_locks_per_xact"}

#: Fails on a server whose Raft member does not run.
DESCRIBE = f"""SELECT json_build_object(
    'cluster', pg_read_file('{CLUSTER}/member.json')::json->'cluster', 'member', (SELECT member FROM orochi.raft_node_status()),
    'peers', pg_read_file('{CLUSTER}/peers.json')::json, 'fsync', current_setting('fsync')::boolean,
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'oldest_segment', (SELECT min(right(name, 16) COLLATE "C") FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{{24}}$'),
    'limits', json_build_object({", ".join(f"'{name}', current_setting('{name}')::int" for name in REPLAY_LIMITS)}),
    'slots', (SELECT coalesce(json_object_agg(slot_name, wal_status), '{{}}') FROM pg_replication_slots))"""
LAYOUT = """SELECT json_build_object(
    'system', system_identifier, 'version_directory', format('PG_%s_%s', current_setting('server_version_num')::int / 10000, catalog_version_no),
    'tablespaces', (SELECT coalesce(json_object_agg(oid, path), '{}') FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'),
    'has_foreign_files', EXISTS (
        SELECT FROM pg_tablespace WHERE (SELECT count(*) FROM pg_ls_dir('pg_tblspc/' || oid, true, false)) > 1))
    FROM pg_control_system()"""


def conninfo(peer: Json, identity: Json, application: str = "orochi admin") -> str:
    options = {"host": peer["host"], "port": peer["port"], "user": identity["user"], "dbname": identity["database"], "application_name": application}
    return " ".join(f"{name}={quote(value)}" for name, value in {**options, **KEEPALIVES}.items())


def refuse_password(server: str) -> None:
    if re.search(r"\bpassword\s*=|://[^/@]*:[^/@]*@", server):
        raise Failure("put the password into the password file (~/.pgpass): other users can read a command line")


def primary_of(peers: Json, node: int) -> Json:
    return next(peer for peer in peers["members"] if peer["node"] == node and peer["role"] == "primary")


def removal_marker(data: Path) -> Path:
    """Exists if the server's machine has left the cluster."""
    return data.with_name(f"{data.name}.removed")


def restore_marker(data: Path) -> Path:
    """Exists from the start of a restore until the data directory has been replaced."""
    return data.with_name(f"{data.name}.restore-pending")


def refuse_during_restore(data: Path) -> None:
    if restore_marker(data).exists():
        raise Failure(f"{data} is being restored: repeat orochi_ctl restore, or run orochi_ctl restore --cancel")


def slot_name(identity: Json) -> str:
    return f"orochi_{identity['member']}"
