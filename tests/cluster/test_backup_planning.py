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
    names = "arguments", "backup_config", "backup_service", "catalog", "deployment", "progress", "restore_journal"
    return argparse.Namespace(**{name: load(name) for name in names}, Failure=load("common").Failure)


def source(node=1):
    return {"node": node, "tablespaces": {}}


def backup(label, start, timeline=1, lsn="0/10", node=1, points=()):
    """As pgbackrest info describes it."""
    annotations = {"orochi": json.dumps(source(node))} | {f"orochi-point-{point[0]}": json.dumps(point) for point in points}
    return {"label": label, "type": "full", "timestamp": {"start": start, "stop": start + 1}, "archive": {"stop": f"{timeline:08X}"}, "lsn": {"stop": lsn},
            "info": {"size": 1}, "annotation": annotations}


def test_choice_of_backup_and_point(ctl):
    def label(lsn, timeline, **tablespaces):
        state = {"node": 1, "stanza": "s", "history": "1\t0/20\treason", "tablespaces": tablespaces, "points": {"p": {"lsn": lsn, "file": f"{timeline:08X}"}}}
        position = ctl.backup_service.position_of(catalog, state, "p")
        return position and position.label

    points = [[time, name, [[1, "s", base, 1, "0/18"]]] for time, name, base in ((5, "old", "expired"), (10, "p", "first"), (20, "p", "first"))]
    backups = [backup("first", 1, points=points), backup("abandoned", 2, 1, "0/30"), backup("sibling", 3, 2, "0/30"), backup("own", 4, 3, "0/50")]
    catalog = ctl.catalog.Catalog({"s": {"backup": backups}})
    assert [label("0/8", 1), label("0/40", 3), label("0/60", 3), label("0/60", 3, new="/x")] == [None, "first", "own", None]
    assert [catalog.choose(*request).time for request in (("p", None), (None, 19.9), (None, None))] == [20, 10, 20]
    for request in ("old", None), (None, 9):
        with pytest.raises(ctl.Failure, match="no restore point"):
            catalog.choose(*request)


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
