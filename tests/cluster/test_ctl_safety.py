"""orochi_ctl leaves other servers' files alone, loses no data or WAL in a rewind or clone, and gives standbys settings that can replay."""

import shutil
import sys

import pytest

from harness import process, settings
from harness.machines import CONFIG, control, create_standby
from harness.server import Server

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

CLONED = "copying all data"
SHARED = "SELECT status, detail FROM orochi.health() WHERE \"check\" = 'shared tablespace'"
RECOVERY_SETTINGS = "SELECT name FROM pg_settings WHERE name ~ '^recovery_(target|min)' AND setting <> boot_val"
#: Runs orochi_ctl, which dies before the rename or removal of a directory that the first argument counts.
DYING = """import itertools, os, runpy, sys
limit, steps = int(sys.argv[1]), itertools.count(1)
def hook(event, arguments):
    if event in ("os.rename", "shutil.rmtree") and os.path.isdir(arguments[0]) and not os.path.islink(arguments[0]) and next(steps) == limit:
        os._exit(9)
sys.addaudithook(hook)
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")"""


def wait(condition, what):
    return process.wait_until(condition, 90, what, 0.1)


def put(path, text=None):
    """Creates a file or else a directory, for the servers' user."""
    if not path.parent.exists():
        put(path.parent)
    path.mkdir(mode=0o700) if text is None else path.write_text(text)
    process.give_away(path)
    return path


def contents(*directories):
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns, path.stat().st_size) for top in directories for path in top.rglob("*") if path.is_file()}


def location(server):
    (link,) = (server.data / "pg_tblspc").iterdir()
    return link.resolve()


def create_tablespace(server, directory):
    server.psql(f"SET orochi.enable_ddl_propagation = off; CREATE TABLESPACE ssd LOCATION '{directory}'; ALTER TABLE t SET TABLESPACE ssd; CHECKPOINT")


def await_sync(primary, expected=True):
    wait(lambda: bool(primary.query("SELECT FROM orochi.replication_status() WHERE in_sync")) == expected, f"in_sync is {expected}")


def start_following(primary, standby):
    standby.start()
    await_sync(primary)
    primary.query("INSERT INTO t SELECT max(id) + 1 FROM t")
    primary.wait_for_replay(standby)
    assert standby.query("TABLE t") == primary.query("TABLE t")


def stop_following(primary, standby):
    standby.stop()
    await_sync(primary, False)


def switch_over(old, new):
    new.query("SELECT orochi.switchover(1)")
    wait(lambda: not old.running(), "the old primary shuts down")


def programs_with(server, **scripts):
    """Options that replace some of PostgreSQL's programs with shell scripts. In those, $real is the original."""
    directory = server.root / "bin"
    shutil.rmtree(directory, ignore_errors=True)
    for name in ("psql", "postgres", "pg_controldata", "pg_rewind", "pg_basebackup"):
        put(directory / name, f"#!/bin/sh\nreal={server.installation.bindir / name}\n" + scripts.get(name, 'exec $real "$@"')).chmod(0o755)
    return "--bindir", directory


@pytest.fixture
def pair(installation, copies):
    """A running primary, and a server without a data directory."""
    copies.extend(Server(installation, {**CONFIG, "orochi.machine": name, "wal_keep_size": "128MB"}, name=name) for name in "ab")
    copies[0].init().start().query("CREATE EXTENSION orochi; CREATE TABLE t AS SELECT 1 AS id")
    return tuple(copies)


@pytest.mark.slow
def test_shared_tablespace_is_reported_and_separated(pair):
    primary, standby = pair
    start_following(primary, create_standby(primary, standby))
    shared = put(primary.root / "ssd")
    create_tablespace(primary, shared)
    primary.wait_for_replay(standby)
    for server in pair:
        ((status, detail),) = server.query(SHARED)
        assert status == "fail" and "tablespace ssd on node 1 and tablespace ssd on standby 2" in detail
    stop_following(primary, standby)
    assert "also uses" in control(standby, "prestart", "--clone", "--own-tablespaces", check=False).stderr
    before = contents(shared)
    for _ in range(2):
        control(standby, "prestart", "--clone")
        assert before.items() <= contents(shared).items()
        assert location(standby).parent == shared and len(list(shared.iterdir())) == 2
    start_following(primary, standby)
    assert not primary.query(SHARED)


@pytest.mark.slow
def test_stopped_server_that_joined_a_tablespace(pair):
    primary, standby = pair
    create_tablespace(primary, put(primary.root / "ssd"))
    mapped = standby.root / "ssd"
    start_following(primary, create_standby(primary, standby, "-T", f"{location(primary)}={mapped}"))
    assert location(standby) == mapped
    stop_following(primary, standby)

    # What replaying CREATE TABLESPACE does, by a server that nothing else reveals.
    mapped.chmod(0o700)
    put(next(mapped.iterdir()) / "99999/1", "rows")
    before = contents(mapped)
    assert "keeping" in control(standby, "prestart", "--clone").stderr
    assert before.items() <= contents(mapped).items()
    start_following(primary, standby)


@pytest.mark.slow
def test_only_owned_tablespaces_are_rewound(pair):
    first, second = pair
    create_tablespace(first, put(first.root / "ssd"))
    start_following(first, create_standby(first, second, "-T", f"{location(first)}={second.root / 'ssd'}"))
    for old, new, options in (first, second, ["--own-tablespaces"]), (second, first, []):
        switch_over(old, new)
        assert CLONED not in control(old, "prestart", *options).stderr
        start_following(new, old)
    switch_over(first, second)
    location(first).chmod(0o700)
    before = contents(location(first))
    assert "cannot rewind: other servers may use" in control(first, "prestart").stderr
    assert before.items() <= contents(first.root / "ssd").items()
    start_following(second, first)


@pytest.mark.slow
def test_foreign_files_in_the_wal_and_data_directories(pair):
    old, new = pair
    start_following(old, create_standby(old, new))
    switch_over(old, new)
    link, wal = old.data / "pg_wal", old.root / "wal"
    link.rename(wal)
    link.symlink_to(new.data / "pg_wal")
    assert "also uses" in control(old, "prestart", check=False).stderr
    link.unlink()
    link.symlink_to(wal)

    segment = put(wal / ("F" * 24), "")
    segment.write_bytes(bytes(24) + b"stranger" + (36).to_bytes(4, sys.byteorder))
    assert "WAL of another server" in control(old, "prestart", check=False).stderr
    segment.unlink()

    occupied = put(old.root / "data.rejoin/PG_VERSION", "15")
    assert "did not create" in control(old, "prestart", check=False).stderr and occupied.exists()

    put(old.data / "other/PG_15_1/1/1", "rows")
    assert "may belong to another server" in control(old, "prestart", *programs_with(old, pg_basebackup="exit 1"), check=False).stderr
    put(wal / "other" / segment.name, "WAL")
    before = contents(old.data / "other", wal / "other")
    assert "is not a WAL file" in control(old, "prestart").stderr
    assert contents(old.data / "other", wal / "other") == before and link.readlink() == wal
    start_following(new, old)


@pytest.mark.slow
def test_failed_and_interrupted_clones(pair):
    primary, standby = pair
    create_tablespace(primary, put(primary.root / "ssd"))
    failing = '$real "$@"; exit 1'
    before = contents(location(primary))
    with pytest.raises(RuntimeError, match="pg_basebackup failed"):
        create_standby(primary, standby, *programs_with(standby, pg_basebackup=failing))
    assert contents(location(primary)) == before

    wal, ssd = standby.root / "wal", standby.root / "ssd"
    start_following(primary, create_standby(primary, standby, "--waldir", wal, "-T", f"{location(primary)}={ssd}"))
    stop_following(primary, standby)
    directories = (standby.data / "base", standby.data / "global", wal, ssd)
    before = contents(*directories)
    for script in failing, '$real "$@"; kill -9 $PPID':
        assert control(standby, "prestart", "--clone", *programs_with(standby, pg_basebackup=script), check=False).returncode
        control(standby, "prestart", *programs_with(standby, psql="exit 2"))
        assert contents(*directories) == before

    # Each run gets one step further, and only the first needs the primary.
    command = [sys.executable, "-c", DYING, 2, standby.root / "orochi_ctl", "prestart", "-D", standby.data]
    assert process.run([*command, "--clone", "--bindir", standby.installation.bindir], standby.root, check=False).returncode == 9
    assert not (standby.data / "global").exists()
    offline = [*command, *programs_with(standby, psql="exit 2")]
    assert any(process.run(offline, standby.root, check=False).returncode == 0 for _ in range(60))
    assert location(standby) == ssd and not [*wal.glob("orochi*"), *ssd.glob("orochi*"), *standby.data.glob("pgsql_tmp*")]
    start_following(primary, standby)


@pytest.mark.slow
def test_old_primary_survives_failures_and_a_fenced_source(pair, copies):
    old, new = pair
    start_following(old, create_standby(old, new))
    copies.extend(Server(old.installation, {**CONFIG, "orochi.machine": name}, name=name) for name in "cd")
    witness, third = copies[2:]
    witness.init().start().query("CREATE EXTENSION orochi")
    old.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
    wait(lambda: old.query("SELECT FROM orochi.replication_status() WHERE failover_safe"), "the node can fail over")
    switch_over(old, new)
    neighbor = put(old.root / "state/data.rejoin/files/raft.redb", "log")
    failing = programs_with(old, pg_rewind="exit 1", pg_basebackup="exit 1")
    assert "pg_basebackup failed" in control(old, "prestart", "--state-dir", old.root / "state", *failing, check=False).stderr
    assert list(contents(old.root / "state")) == [neighbor]
    before = contents(old.data)

    # The primary loses its last confirmation during the copy.
    start_following(new, create_standby(new, third))
    witness.stop()
    fencing = f"""$real "$@"; kill -QUIT {third.postmaster.pid}
        for _ in $(seq 100); do {new.installation.bindir}/psql -X '{new.dsn()}' -c 'TABLE t' || break; sleep 0.3; done"""
    for options in ["--clone", *programs_with(old, pg_basebackup=fencing)], []:
        assert "not confirmed" in control(old, "prestart", *options, check=False).stderr
        assert contents(old.data) == before


@pytest.mark.slow
def test_recovery_settings_are_not_passed_on(pair):
    first, second = pair
    outside = put(first.root / "etc/it's.conf", f"Recovery_Target_Name 'point'\nrecovery_target_inclusive = off\ndata_directory = '{first.data}'\n")
    put(first.data / "conf.d/restore.conf", f"recovery_min_apply_delay=1h # comment\ninclude_if_exists '{first.root}/etc/it''s.conf'\n")
    first.configure({"include_dir": "conf.d", "recovery_target_action": "shutdown"})
    first.psql("ALTER SYSTEM SET recovery_target_timeline = 7; ALTER SYSTEM SET hot_standby = off")
    before = contents(outside.parent)
    start_following(first, create_standby(first, second))
    assert not second.query(RECOVERY_SETTINGS)

    switch_over(first, second)
    assert CLONED not in control(first, "prestart").stderr
    start_following(second, first)
    assert not first.query(RECOVERY_SETTINGS)

    # pg_rewind cannot replace a link, so this server is cloned.
    switch_over(second, first)
    second.configure({"recovery_target_lsn": "0/1"})
    linked = (second.data / "postgresql.conf").rename(put(second.root / "etc") / "postgresql.conf")
    (second.data / "postgresql.conf").symlink_to(linked)
    before |= contents(linked.parent)
    assert CLONED in control(second, "prestart").stderr
    start_following(first, second)
    assert not second.query(RECOVERY_SETTINGS)
    assert contents(outside.parent, linked.parent) == before


@pytest.mark.slow
def test_replay_limits_are_raised(pair):
    primary, standby = pair
    start_following(primary, create_standby(primary, standby))
    limits = {"max_connections": 120, "max_worker_processes": 20, "max_wal_senders": 12, "max_prepared_transactions": 130, "max_locks_per_transaction": 70}
    primary.configure(limits)
    primary.restart()
    wait(lambda: "insufficient parameter settings" in standby.log_text(), "replay stops")
    standby.stop("immediate")
    assert control(standby, "prestart", *programs_with(standby, psql="exit 2")).stderr.count("raising") == len(limits)
    assert (standby.data / "orochi_cluster/pgsql_tmp.prestart").exists()
    start_following(primary, standby)

    stop_following(primary, standby)
    primary.configure({"max_connections": 140})
    primary.restart()
    await_sync(primary, False)
    assert "raising max_connections from 120 to 140" in control(standby, "prestart").stderr
    start_following(primary, standby)


@pytest.mark.slow
def test_requested_clone_with_an_invalidated_slot(pair):
    primary, standby = pair
    start_following(primary, create_standby(primary, standby))
    stop_following(primary, standby)
    request = put(standby.data / "orochi_cluster/pgsql_tmp.clone", "")
    assert "postponing" in control(standby, "prestart", *programs_with(standby, psql="exit 2")).stderr
    assert CLONED in control(standby, "prestart").stderr and not request.exists()
    assert CLONED not in control(standby, "prestart").stderr

    primary.psql("ALTER SYSTEM SET max_slot_wal_keep_size = 0; ALTER SYSTEM SET wal_keep_size = 0; SELECT pg_reload_conf()")
    primary.psql("SELECT pg_switch_wal(); CHECKPOINT;" * 3)
    assert "invalidating" in primary.log_text()
    primary.psql("ALTER SYSTEM RESET max_slot_wal_keep_size; SELECT pg_reload_conf()")
    put(request, "")
    assert CLONED in control(standby, "prestart").stderr
    start_following(primary, standby)


@pytest.mark.slow
def test_unarchived_wal_survives_a_rewind(pair):
    old, new = pair
    start_following(old, create_standby(old, new))
    switch = "INSERT INTO t SELECT max(id) + 1 FROM t; SELECT pg_walfile_name(pg_switch_wal())"
    plain, duplicate, different, hanging = (old.scalar(switch) for _ in range(4))
    switch_over(old, new)
    wal, archive, kept = old.data / "pg_wal", put(old.root / "archive"), old.root / "data.unarchived"
    forked = hanging[:16] + f"{int(hanging[16:], 16) + 1:08X}"
    expected = {name: (wal / name).read_bytes() for name in (plain, duplicate, different, hanging)}
    for name in *expected, forked:
        put(wal / f"archive_status/{name}.ready", "")
    put(archive / duplicate, "").write_bytes(expected[duplicate])
    put(archive / different, "partial")
    command = f"test ! -f {archive}/%f && cp %p {archive}/%f"
    old.configure({"archive_mode": "on", "archive_command": f"test %f != {hanging} || sleep 600; {command}", "restore_command": f"cp {archive}/%f %p"})
    set_aside = put(old.data / "orochi_cluster/pgsql_tmp.unarchived" / plain, "WAL")
    output = control(old, "prestart", "--archive-timeout", 8).stderr
    assert "may lack" in output and CLONED not in output and set_aside.exists()
    assert {path.name for path in kept.iterdir()} == {different, hanging}

    (archive / different).unlink()
    old.configure({"archive_command": command})
    start_following(new, old)
    assert different in old.scalar("SELECT detail FROM orochi.health() WHERE hint LIKE '%archive-wal%'")
    control(old, "archive-wal")
    assert not kept.exists() and sorted(path.name for path in archive.iterdir()) == sorted(expected)
    assert all((archive / name).read_bytes() == content for name, content in expected.items())
