"""The decisions of orochi_ctl that need no server."""

import importlib
import itertools
import random
from pathlib import Path

import pytest

pytestmark = pytest.mark.once


@pytest.fixture
def load(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).resolve().parents[2] / "bin")
    return lambda name: importlib.import_module(f"orochi_ctl.{name}")


def test_memory_limit_of_an_ancestor_cgroup(load, tmp_path):
    files = {"v2": "0::/a/b", "a/memory.max": 300 << 20, "a/b/memory.max": "max", "v1": "4:memory:/a\n1:cpu:/", "memory/memory.limit_in_bytes": 200 << 20}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert [load("resources").memory_limit_mb(tmp_path / version, tmp_path) for version in ("v1", "v2")] == [200, 300]


def test_only_wal_of_the_primarys_history_is_archived(load, tmp_path):
    wal = load("wal")
    forks = wal.fork_points("1\t0/18\treason\n\n2\t0/30\treason\n")
    segments = {(timeline, number): tmp_path / f"{timeline:08X}{number:016X}" for timeline, number in [(1, 0), (1, 1), (2, 2), (2, 3), (3, 0)]}
    for file in segments.values():
        file.write_bytes(bytes(16))
    history = tmp_path / "00000002.history"
    for fork, expected in ("0/18", [(1, 0), (2, 2), "history"]), ("0/19", [(1, 0)]):
        history.write_text(f"1\t{fork}\treason\n")
        assert [key for key, file in {**segments, "history": history}.items() if wal.precedes_fork(file, forks)] == expected


def test_any_sequence_of_changes_leaves_a_ring(load):
    topology = load("deployment").Topology(list("abc"), "ring", 5432, "app", "C", False, [], {})
    numbers, servers, hosts, chance = itertools.count(1), {}, list("abc"), random.Random(1)

    def create(host, port, node):
        servers[host, port] = {"member": next(numbers), "node": node, "role": "standby", "host": host, "port": port}

    def drop(condition):
        for address in [address for address, member in servers.items() if condition(member)]:
            del servers[address]

    def machines_of(node):
        return [member["host"] for member in servers.values() if member["node"] == node]

    def placement(leaving):
        return load("placement").Placement(topology, hosts, list(servers.values()), leaving)

    def settle(leaving=None):
        """Returns the number of clones."""
        for clones in range(20):
            if not (plan := placement(leaving).assignments()):
                drop(lambda member: member["host"] == leaving)
                return clones
            address = chance.choice(list(plan))
            assert address not in servers or len(machines_of(servers[address]["node"])) > 2
            create(*address, plan.pop(address))
            assert plan.items() <= placement(leaving).assignments().items()
        raise AssertionError(servers)

    for host, clones in ("a", 0), ("c", 1), ("b", 2):
        create(host, 5432, next(numbers))
        assert settle() == clones
    for new in map(str, range(300)):
        old, change = chance.choice(hosts), chance.choice(["add"] * (len(hosts) < 8) + ["remove"] * (len(hosts) > 3) + ["replace", "restore"])
        if change == "add":
            hosts.append(new)
            assert placement(None).role_of(new) == "primary"
            create(new, 5432, next(numbers))
            assert settle() == 2
        elif change == "restore":
            drop(lambda member: member["port"] == 5433 and chance.random() < 0.7)
            settle()
        else:
            if change == "remove":
                drop(lambda member, node=servers[old, 5432]["node"]: member["node"] == node)
            else:
                hosts.append(new)
                for port in 5432, 5433:
                    create(new, port, placement(old).node_of(load("deployment").Address(new, port)))
            assert settle(old) == (change == "remove")
            hosts.remove(old)
        assert set(servers) == set(itertools.product(hosts, (5432, 5433)))
        assert all(len(machines_of(member["node"])) == len(set(machines_of(member["node"]))) == 2 for member in servers.values())


def test_options_are_recovered_from_generated_settings(load, tmp_path):
    model = load("deployment")
    topology = model.Topology(list("abc"), "ring", 5432, "app", "C", False, [], {"fsync": "off"})
    for options in {}, {"memory": 1004, "nofailover": True, "settings": {"work_mem": "1GB"}}, {"settings": {"shared_buffers": "77MB", "fsync": "on"}}:
        original = model.Deployment(topology, "b", str(tmp_path), **options)
        assert load("choices").adopt(model.Deployment(topology, "b", str(tmp_path)), load("templates").server_settings(original)) == original


def test_restart_order_and_outages(load):
    members = [{"member": number, "node": node, "role": role, "reachable": True, "voter": True, "in_sync": role == "standby", "failover_safe": True,
                "host": "a", "port": 5430 + number}
               for number, node, role in [(1, 1, "primary"), (2, 1, "standby"), (3, None, "witness")]]

    def plan(pending, only_pending, strict=False, nofailover=False):
        states = dict.fromkeys((1, 2, 3), {"strict": strict, "nofailover": nofailover, "paused": False})
        return [(step.member["member"], bool(step.outage)) for step in load("restart").plan(members, pending, only_pending, states)]

    assert plan([], False) == [(3, False), (2, False), (1, False)]
    assert plan([2, 1], True) == [(2, False), (1, False)]
    assert plan([1, 2], False) == [(3, False), (1, True), (2, False)]
    assert plan([2], True, strict=True) == [(2, True)]
    assert plan([1], True, nofailover=True) == [(1, True)]
    members[0].update(failover_safe=False, detail="The standby's limits are lower.")
    assert plan([2, 1], True) == [(2, False), (1, False)] and plan([1], True) == [(1, True)]
    members[2]["reachable"] = False
    assert plan([2], True) == [(2, True)]
