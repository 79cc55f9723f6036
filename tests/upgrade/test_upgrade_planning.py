"""The decisions of orochi_ctl upgrade that need no server."""

import itertools
import shutil

import pytest

from cluster.test_ctl_planning import load  # noqa: F401

pytestmark = pytest.mark.once


@pytest.fixture(name="module")
def module_loader(load):  # noqa: F811
    return load


def stopped_server(host, version, primary, is_standby, **fields):
    """One of the two servers of a node. `primary` is the one that it has last heard of."""
    members = [{"host": name, "port": 5432, "role": "primary" if name == primary else "standby"} for name in "ab"]
    peers = {"version": version, "node": 1, "members": members}
    return {"host": host, "port": 5432, "peers": peers, "is_standby": is_standby, "foreign_prepared": [], "committed": []} | fields


def test_a_superseded_primary_is_not_upgraded(module):
    superseded = stopped_server("a", 4, "a", False, committed=["never replicated"], foreign_prepared=["rewound later"])
    promoted = stopped_server("b", 5, "b", False, committed=["replicated"])
    for servers in itertools.permutations([superseded, promoted]):
        assert module("upgrade_journal").find_outcome(list(servers)) == ([("b", 5432)], {"replicated"})


@pytest.mark.parametrize(("servers", "message"), [
    ([stopped_server("a", 5, "b", False), stopped_server("b", 5, "b", True)], "b:5432 was stopped before it had finished its promotion"),
    ([stopped_server("a", 5, "a", False, foreign_prepared=["mine"]), stopped_server("b", 5, "a", True)], 'prepared transaction "mine"'),
    ([stopped_server("a", 5, "a", False)], "membership has changed"),
])
def test_a_cluster_that_stopped_in_an_unclear_state_is_refused(module, servers, message):
    with pytest.raises(module("common").Failure, match=message):
        module("upgrade_journal").find_outcome(servers)


def test_a_vote_is_withdrawn_only_after_another_machine_has_cancelled(module):
    journals = module("upgrade_journal")

    def may_cancel(own, other, force=False):
        def journal(phase):
            return journals.UpgradeJournal(15, 18, "/old", "/new", ["a", "b", "c"], "kept", phase)

        try:
            journals.check_cancellable(journal(own), {"b": journal(other)} if other else {}, force)
        except module("common").Failure:
            return False
        return True

    assert may_cancel("stopped", "upgraded") and may_cancel("stopped", None)
    assert may_cancel("upgraded", "cancelling") and may_cancel("upgraded", "cancelled")
    assert not any(may_cancel("upgraded", other) for other in (None, "stopped", "upgraded"))
    assert may_cancel("upgraded", None, force=True)


def test_only_joins_of_members_and_major_upgrades_run_together(module):
    lock = module("change_lock")
    kinds = [lock.JOIN, lock.ADD, lock.REMOVE, lock.ROLLING_UPGRADE, lock.MAJOR_UPGRADE]

    def as_the_server_shows(kind, host):
        return lock.Holder.parse(lock.Holder.create(kind, host).application_name[:63])

    first, second = (f"{'long-' * 20}{number}" for number in (1, 2))
    compatible = [(own, other) for own in kinds for other in kinds if not lock.Holder.create(own, first).conflicts_with(as_the_server_shows(other, second))]
    assert compatible == [(lock.JOIN, lock.JOIN), (lock.MAJOR_UPGRADE, lock.MAJOR_UPGRADE)]
    assert not lock.Holder.create(lock.REMOVE, first).conflicts_with(as_the_server_shows(lock.REMOVE, first))


def test_an_interrupted_major_upgrade_excludes_joins_until_the_nodes_run(module):
    lock = module("change_lock")
    for phase in None, "ready", "resumed", "done", "cancelled":
        lock.refuse_during_upgrade("a", phase, lock.ADD)
    for phase in "begun", "upgraded", "installed", "cancelling":
        lock.refuse_during_upgrade("a", phase, lock.MAJOR_UPGRADE)
        with pytest.raises(module("common").Failure, match="a major upgrade is unfinished on a"):
            lock.refuse_during_upgrade("a", phase, lock.JOIN)


def test_aliases_keep_their_minor_version_and_real_extensions_stay(module):
    outdated = module("upgrade_rolling").outdated_extensions
    extensions = {"orochi": {"version": "0.5.0", "default": "0.6.0", "is_alias": False},
                  "timescaledb": {"version": "2.12.98", "default": "2.22.97", "is_alias": True},
                  "timescaledb_toolkit": {"version": "1.19.99", "default": "1.19.99", "is_alias": True},
                  "vector": {"version": "0.7.0", "default": "0.8.1", "is_alias": False}}
    assert outdated(extensions, aliases=False) == {"orochi": "0.6.0"}
    assert outdated(extensions, aliases=True) == {"timescaledb": "2.12.97"}


def test_members_must_be_those_of_the_deployment(module):
    address = module("deployment").Address
    members = [{"host": host, "port": 5432, "role": "standby", "reachable": host != "b"} for host in "abx"]
    problems = module("upgrade_check").membership_problems(members, [address(host, 5432) for host in "abc"])
    assert [problem.split(": ")[0] for problem in problems] == [
        "standby b:5432 is unreachable", "standby x:5432 was added by hand", "c:5432 is not in the cluster"]


def test_needs_on_one_file_system_add_up(module, tmp_path):
    problems = module("upgrade_check").space_problems
    (tmp_path / "tablespace").mkdir()
    size = shutil.disk_usage(tmp_path).free * 2 // 3
    assert not list(problems([(tmp_path, size)]))
    (problem,) = problems([(tmp_path, size), (tmp_path / "tablespace", size)])
    assert f"needs at least {2 * size >> 20} MB in {tmp_path}," in problem
