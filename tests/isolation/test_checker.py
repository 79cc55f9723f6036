"""The checker's verdicts on small constructed histories."""

import pytest

from harness.isolation.dependencies import Append, Read, check_lists
from harness.isolation.history import ABORTED, COMMITTED, UNKNOWN, Transaction
from harness.isolation.history import READ_COMMITTED as RC
from harness.isolation.history import REPEATABLE_READ as RR
from harness.isolation.history import SERIALIZABLE as SER
from harness.isolation.verdict import healthy
from harness.isolation.workloads import Bank, Batches, Counters, ForeignKeys, JobQueue


def lists(text):
    """`x=12,y=` stands for the lists x = [1, 2] and y = []."""
    return {part[0]: list(map(int, part[2:])) for part in text.split(",")}


def txn(steps, level=RC, at=(0, 9), session=None, outcome=COMMITTED):
    """`x+1` appends, and other steps read. By default, transactions are concurrent and have their own sessions."""
    facts = [Append(step[0], int(step[2])) if "+" in step else Read(lists(step), *at) for step in steps.split()]
    return Transaction(0, level, session or object(), *at, outcome, facts=facts)


def kinds(anomalies):
    return {anomaly.kind for anomaly in anomalies}


ANOMALIES = [
    ("lost write", "x=", [txn("x+1")]),
    ("duplicated write", "x=11", [txn("x+1")]),
    ("partial commit", "x=1,y=", [txn("x+1 y+1", outcome=UNKNOWN)]),
    ("aborted write", "x=1", [txn("x+1", outcome=ABORTED)]),
    ("unexpected write", "x=1", []),
    ("internal", "x=1", [txn("x+1 x=")]),
    ("internal", "x=1", [txn("x=1 x+1")]),
    ("incompatible order", "x=12", [txn("x+1"), txn("x+2"), txn("x=2")]),
    ("G0", "x=12,y=21", [txn("x+1 y+1"), txn("x+2 y+2")]),
    ("G1a", "x=", [txn("x+1", outcome=UNKNOWN), txn("x=1")]),
    ("G1b", "x=12", [txn("x+1 x+2"), txn("x=1")]),
    ("G1c", "x=1,y=1", [txn("x+1 y=1"), txn("y+1 x=1")]),
    ("G-single", "x=1,y=1", [txn("x+1 y+1"), txn("x=1,y=")]),
    ("G-single", "x=1,y=1", [txn("x+1 y+1", outcome=UNKNOWN), txn("x=1 y=")]),
    ("G-single", "x=1,y=1", [txn("x+1 y+1"), txn("y= x=1", RR, outcome=ABORTED)]),
    ("G-single", "x=1,y=1", [txn("x+1 y+1"), txn("x=1,y=", SER)]),
    ("G-single", "x=12", [txn("x+1"), txn("x= x+2", RR)]),
    ("G-single", "x=1,y=1", [txn("x+1"), txn("x=1 y+1"), txn("x=,y=1")]),
    ("G-single", "x=12,y=1", [txn("x+1 y+1"), txn("x+2 y=")]),
    ("G-single with session order", "x=1,y=1", [txn("x+1", session="a"), txn("y+1", session="a"), txn("x=,y=1")]),
    ("long fork", "x=1,y=1", [txn("x+1"), txn("y+1"), txn("x=1,y="), txn("x=,y=1")]),
    ("G2", "x=1,y=1", [txn("x= y+1", SER), txn("y= x+1", SER)]),
    ("missed acknowledged commit", "x=1", [txn("x+1", at=(0, 1)), txn("x=", at=(2, 3))]),
    ("missed acknowledged commit", "x=21", [txn("x+1", at=(0, 1)), txn("x+2", at=(2, 3))]),
    ("missed observed commit", "x=1,y=1", [txn("x+1 y+1"), txn("x=1", at=(0, 1)), txn("y=", at=(2, 3))]),
]
ALLOWED = {
    "nonrepeatable read": ("x=1,y=1", [txn("x+1 y+1"), txn("y= x=1")]),
    "update of a newer version": ("x=12", [txn("x+1"), txn("x= x+2 x=12")]),
    "write skew": ("x=1,y=1", [txn("x= y+1", RR), txn("y= x+1", SER)]),
    "aborted serializable read": ("x=1,y=1", [txn("x+1 y+1"), txn("x=1,y=", SER, outcome=ABORTED)]),
    "unrelated commits": ("x=1,y=1", [txn("x+1", at=(1, 2)), txn("y+1", at=(3, 4)), txn("x=,y=1")]),
    "unknown outcomes": ("x=1", [txn("x+1", at=(0, 1), outcome=UNKNOWN), txn("x+2", outcome=UNKNOWN), txn("x=", at=(2, 3))]),
}


@pytest.mark.parametrize(("kind", "final", "history"), ANOMALIES, ids=[f"{case[0]}-{index}" for index, case in enumerate(ANOMALIES)])
def test_list_anomaly(kind, final, history):
    assert kinds(check_lists(history, lists(final))) == {kind}
    is_in_final_state = kind.endswith(("write", "partial commit"))
    assert kinds(check_lists(history, lists(final), since=10)) == ({kind} if is_in_final_state else set())


@pytest.mark.parametrize("name", ALLOWED)
def test_allowed_history(name):
    final, history = ALLOWED[name]
    assert not kinds(check_lists(history, lists(final)))


@pytest.mark.parametrize(("kind", "workload", "actions", "results"), [
    ("wrong balance", Bank, [("transfer", (0, 1, 5, 1))], [[(0, 1, 5, 1)], [(account, 0) for account in range(18)]]),
    ("repeated number", Counters, [("draw", (7, 1, 1)), ("draw", (7, 1, 2))], [[(7, 1, 1), (7, 1, 2)]]),
    (f"mark at {RC} took half a commit", Batches, [("insert_pair", 1, -1), ("mark", 1)], [[(1,), (-1,)]]),
    ("missed acknowledged commit", Batches, [("insert_pair", 1, -1), ("delete",), ("delete", 1, -1)], [[]]),
    ("job taken twice", JobQueue, [("take", ("result", 7, 1)), ("take", ("result", 7, 2))], [[], [(7, 2)]]),
    ("lost write", ForeignKeys, [("add_child", ("child", 7, 1))], [[], [], [], []]),
], ids=["bank", "counters", "split batch", "stale batch", "queue", "foreign keys"])
def test_workload_anomaly(kind, workload, actions, results):
    history = [Transaction(number, RC, "", number, number + 0.5, COMMITTED, action, facts=facts) for number, (action, *facts) in enumerate(actions, 1)]
    final_state = iter(results)
    assert kind in kinds(workload("heap").check(history, lambda _: next(final_state), 0))


def test_errors_without_faults():
    cases = [(level, is_read_only, code) for level in (RC, RR, SER) for is_read_only in (False, True) for code in ("40001", "40P01", "XX000")]
    allowed = [case for case in cases if healthy(Transaction(1, case[0], is_read_only=case[1], error=(case[2], "")))]
    assert allowed == [(RR, False, "40001"), (SER, False, "40001"), (SER, True, "40001")]
