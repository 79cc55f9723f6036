"""The decisions of orochi_ctl backup and restore that need no server."""

import argparse
import io
import json
from dataclasses import replace

import pytest
from test_ctl_planning import load  # noqa: F401

pytestmark = pytest.mark.once
DAY = 24 * 3600


@pytest.fixture(name="ctl")
def modules(load):  # noqa: F811
    names = ("archive_push", "arguments", "backup_config", "backup_service", "catalog", "deployment", "generations", "progress", "restore_journal",
             "restore_target", "wal_chain")
    return argparse.Namespace(**{name: load(name) for name in names}, Failure=load("common").Failure)


def source(node=1):
    return {"node": node, "tablespaces": {}}


def backup(label, start, timeline=1, lsn="0/10", node=1, points=(), **described):
    """As pgbackrest info describes it."""
    annotations = {"orochi": json.dumps(source(node) | described)} | {f"orochi-point-{point[0]}": json.dumps(point) for point in points}
    high, low = (int(part, 16) for part in lsn.split("/"))
    segment = f"{timeline:08X}{high:08X}{low >> 24:08X}"
    return {"label": label, "type": "full", "timestamp": {"start": start, "stop": start + 1}, "archive": {"start": segment, "stop": segment},
            "lsn": {"stop": lsn}, "info": {"size": 1}, "annotation": annotations}


def stanza(name, *times, **described):
    """With one backup, and a restore point at each of the times."""
    return {name: {"backup": [backup("F", times[0] - 2, points=[[time, "p", [[1, name, "F", 1, "0/18"]]] for time in times], **described)]}}


class Listing:
    """A repository with the WAL of one stanza. Segments are given by timeline and number."""

    def __init__(self, segments, histories):
        self.files = {f"archive/s/15-1/{timeline:08X}.history": text for timeline, text in histories.items()}
        for timeline, number in segments:
            name = f"{timeline:08X}{number >> 8:08X}{number & 255:08X}"
            self.files[f"archive/s/15-1/{name[:16]}/{name}-0a1b.lz4"] = ""

    def names_in(self, directory):
        return sorted({path.removeprefix(f"{directory}/").split("/")[0] for path in self.files if path.startswith(f"{directory}/")})

    def run(self, action, path):
        assert action == "repo-get"
        return self.files[path]


def test_choice_of_backup_and_point(ctl):
    def label(lsn, timeline, **tablespaces):
        state = {"node": 1, "stanza": "s", "history": "1\t0/20\treason", "tablespaces": tablespaces, "points": {"p": {"lsn": lsn, "file": f"{timeline:08X}"}}}
        position = ctl.backup_service.position_of(catalog, state, "p")
        return position and position.label

    points = [[time, name, [[1, "s", base, 1, "0/18"]]] for time, name, base in ((5, "old", "expired"), (10, "p", "first"), (20, "p", "first"))]
    backups = [backup("first", 1, points=points), backup("abandoned", 2, 1, "0/30"), backup("sibling", 3, 2, "0/30"), backup("own", 4, 3, "0/50")]
    catalog = ctl.catalog.Catalog({"s": {"backup": backups}})
    assert [label("0/8", 1), label("0/40", 3), label("0/60", 3), label("0/60", 3, new="/x")] == [None, "first", "own", None]
    assert label("0/8", 3) is None, "a point from before pg_upgrade can have the number of a later timeline"
    history = ctl.restore_target.History(None, ["initial"], catalog, True, {})
    assert [history.choose_point(*request).time for request in (("p", None), (None, 19.9), (None, None))] == [20, 10, 20]
    for request in ("old", None), (None, 9):
        with pytest.raises(ctl.Failure, match="no restore point"):
            history.choose_point(*request)


def test_wal_chain_follows_the_timeline_history(ctl):
    def missing(segments, timeline, lsn, histories=None):
        listing = Listing(segments, {3: "1\t1/1000100\treason"} if histories is None else histories)
        return ctl.wal_chain.WalArchive(listing, "s").first_missing(base, timeline, ctl.catalog.parse_lsn(lsn))

    base = ctl.catalog.Backup.parse("s", backup("F", 1, lsn="0/FE000100"))
    chain = [(1, 254), (1, 255), (1, 256), (3, 257), (3, 258)]
    assert missing(chain, 3, "1/2FFFFFF") is None
    assert missing(chain, 3, "1/3000000") == "000000030000000100000003"
    assert missing(chain, 1, "1/1000000") == "000000010000000100000001"
    assert missing(chain, 3, "1/2000000", {}) == "00000003.history"
    for timeline, number in chain:
        # The old timeline's copy of the fork's segment is no substitute.
        remaining = [(1, 257), *(segment for segment in chain if segment != (timeline, number))]
        assert missing(remaining, 3, "1/2000100") == f"{timeline:08X}{number >> 8:08X}{number & 255:08X}"


def test_segment_size_of_a_backup_of_0_5_0(ctl):
    for megabytes in 1, 16, 64, 1024:
        info = backup("F", 1, lsn="5/C0000100")
        info["archive"]["stop"] = f"0000000100000005{0xC0000100 // (megabytes << 20):08X}"
        assert ctl.catalog.Backup.parse("s", info).segment_size == megabytes << 20


def test_choice_of_generation(ctl):
    catalog = ctl.catalog.Catalog(stanza("orochi-1", 10, 20) | stanza("orochi-1-b", 30, 50, ancestors=["initial"]))
    assert catalog.lineage_of(ctl.restore_target.latest_generation(catalog)) == ["initial", "b"]
    forked = ctl.catalog.Catalog(catalog.stanzas | stanza("orochi-1", 10, 60))
    with pytest.raises(ctl.Failure, match="pass one of them as --generation"):
        ctl.restore_target.latest_generation(forked)
    assert ctl.restore_target.History(None, ["initial", "b"], forked, True, {}).choose_point(None, None).time == 50
    for generation in "initial", ctl.generations.new_generation():
        command = ctl.generations.archive_settings("/a b/orochi_ctl", generation)["archive_command"]
        assert ctl.generations.generation_of_command(command) == generation
        assert ctl.generations.generation_of_stanza(ctl.generations.stanza_name(7, generation)) == generation


def test_earlier_generations_expire_when_a_later_point_is_old_enough(ctl):
    empty = {"orochi-1-a": {"backup": []}, "orochi-2-b": {"backup": []}}
    catalog = ctl.catalog.Catalog(stanza("orochi-1", 10, 20) | stanza("orochi-1-b", 1000, 2000) | empty)
    assert catalog.expired_stanzas(["orochi-1-b"], 5) == []
    assert catalog.expired_stanzas(["orochi-1-b"], 999) == ["orochi-1-a"]
    assert catalog.expired_stanzas(["orochi-1-b"], 1000) == ["orochi-1", "orochi-1-a"]


def test_only_the_primary_of_a_node_archives(ctl, tmp_path):
    ctl.archive_push.check_acknowledged(tmp_path)
    cluster = tmp_path / "orochi_cluster"
    cluster.mkdir()
    members = [{"member": member, "node": node, "role": role, "host": "h", "port": member}
               for member, node, role in ((1, 1, "primary"), (2, 2, "primary"), (3, 2, "standby"))]
    (cluster / "peers.json").write_text(json.dumps({"node": 2, "members": members}))
    (cluster / "member.json").write_text('{"member": 2}')
    ctl.archive_push.check_acknowledged(tmp_path)
    (cluster / "member.json").write_text('{"member": 3}')
    with pytest.raises(ctl.Failure, match="h:2 is the primary"):
        ctl.archive_push.check_acknowledged(tmp_path)


def test_schedule(ctl):
    def due(node, day, **changes):
        return ctl.backup_service.due_backup(config, catalog, str(node), source(node) | changes, [1, 2, 3], day * DAY)

    config = ctl.backup_config.BackupConfig("/backups", start_at=0)
    catalog = ctl.catalog.Catalog({str(node): {"backup": [backup("F", 5, node=node)]} for node in (1, 2)})
    assert [due(1, 0.9), due(1, 0.9, timeline=2), due(1, 1), due(1, 6), due(1, 7), due(3, 0)] == [None, "incr", "incr", "incr", "full", "full"]
    assert [due(2, 1.1), due(2, 1.6)] == [None, "incr"]


def test_restore_needs_the_vote_of_every_machine(ctl, tmp_path):
    def decide(**changes):
        agreement.survey = lambda: {host: replace(own, **{"attempt": host, **fields}) for host, fields in changes.items()}
        try:
            return agreement.decide(0)
        except ctl.Failure:
            return None

    own = ctl.restore_journal.Journal('[1, "p", []]', [*"abc"], [], "kept", False, "recovered", "a", {host: host for host in "abc"})
    topology = ctl.deployment.Topology([*"abc"], "ring", 5432, "app", "C", False, [], {})
    agreement = ctl.restore_journal.Agreement(ctl.deployment.Deployment(topology, "a", str(tmp_path)), own, "", tmp_path)
    assert (decide(b={}, c={}), decide(b={"phase": "installed"}), decide(b={}), decide(b={}, c={"attempt": "new"})) == (True, True, None, False)
    for other in {"phase": "stopped"}, {"phase": "cancelled"}, {"point": '[2, "q", []]'}, {"machines": [*"acb"]}, {"phase": "done", "attempts": {}}:
        assert decide(b={}, c=other) is None, other


def test_input_of_the_operator(ctl, tmp_path, monkeypatch):
    def confirm(answer, is_terminal):
        monkeypatch.setattr("sys.stdin", argparse.Namespace(isatty=lambda: is_terminal, readline=io.StringIO(answer).readline))
        ctl.progress.confirm("", argparse.Namespace(yes=False))

    confirm("yes\n", True)
    for refusal in ("yes\n", False), ("y\n", True), ("", True):
        with pytest.raises(ctl.Failure, match="nothing was changed"):
            confirm(*refusal)
    assert list(map(ctl.arguments.timestamp, ["1970-01-02 00:00 UTC", "1970-01-02T05:30:01.5+05:30", "1970-01-01 23:00:00-01"])) == [DAY, DAY + 1.5, DAY]
    types = ctl.arguments
    for parse, text in (types.timestamp, "2027-01-31 14:05"), (types.repository, "backups"), (types.repository, "/a\nb"), (types.duration, "0s"):
        with pytest.raises(argparse.ArgumentTypeError):
            parse(text)
    for line in "hunter2", "pg1-path=hunter2", "repo1-retention-archive=1":
        (tmp_path / "options").write_text(line)
        with pytest.raises(ctl.Failure) as failure:
            ctl.backup_config.read_options(tmp_path / "options")
        assert "hunter2" not in str(failure.value)
