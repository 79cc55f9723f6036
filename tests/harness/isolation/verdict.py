"""Judges a finished run: anomalies, errors that one server would not raise, and progress."""

import re
from collections import Counter, defaultdict
from datetime import UTC, datetime

from .history import COMMITTED, LEVELS, READ_COMMITTED, REPEATABLE_READ, UNKNOWN, Anomaly

_EXAMPLES = 2


def healthy(transaction):
    """Whether its error is allowed without faults. The workloads lock rows in a fixed order, so a deadlock never is."""
    is_conflict = transaction.error[0] == "40001" and transaction.level != READ_COMMITTED
    return is_conflict and not (transaction.level == REPEATABLE_READ and transaction.is_read_only)


def during_moves(transaction):
    """A shard's new node cannot serve a snapshot from before the move. At READ COMMITTED, only a STABLE function can have one."""
    code, text = transaction.error
    return code == "40001" and (transaction.level != READ_COMMITTED or ("placement" in text and "_stable(" in text))


def during_failures(transaction):
    """Connection errors, rollbacks, shutdowns, timeouts and demoted primaries."""
    return transaction.error[0].startswith(("08", "40", "57", "55P03", "25006"))


def _message(transaction):
    code, text = transaction.error
    return code + " " + re.sub(r"\d+", "N", text.partition("\n")[0].removeprefix("ERROR:  "))


def _anomalies(run, workload, allows_error, since):
    history = run.histories[workload]
    yield from workload.check(history, run.query, since)
    for transaction in history:
        if transaction.has_valid_reads(since):
            yield from (Anomaly(violation, f"in T{transaction.id}", [transaction]) for violation in transaction.violations)
        if transaction.error and transaction.began >= since and not (allows_error(transaction) or workload.expects_error(transaction)):
            yield Anomaly(f"unexpected error {_message(transaction)}", f"in T{transaction.id}", [transaction])
    yield from (Anomaly("no progress", f"no {'reader' if is_read_only else 'writer'} committed at {level}")
                for starved, level, is_read_only in run.starved() if starved is workload)


def _print_statistics(run):
    transactions = [transaction for history in run.histories.values() for transaction in history]
    outcomes = Counter(transaction.outcome for transaction in transactions)
    print(f"\n{outcomes[COMMITTED]} of {len(transactions)} transactions committed in {run.seconds:.1f} s; {outcomes[UNKNOWN]} unknown outcomes")
    for workload, history in run.histories.items():
        begun = Counter(transaction.level for transaction in history)
        committed = Counter(transaction.level for transaction in history if transaction.outcome == COMMITTED)
        print(f"  {workload.name:13}{workload.access_method:9}", ", ".join(f"{level} {committed[level]}/{begun[level]}" for level in LEVELS))
    errors = Counter(f"{failed.level}{', read-only' * failed.is_read_only}: {_message(failed)}" for failed in transactions if failed.error)
    for message, count in errors.most_common():
        print(f"  {count:6} {message}")


def _placements(run, workload, anomaly):
    """The final node of each parameter as a distribution value. A workload's tables are co-located."""
    values = {value for transaction in anomaly.transactions for statement in transaction.statements for value in statement.parameters}
    table = next(iter(workload.distribution))
    return dict(run.query(f"""SELECT value, node FROM unnest(ARRAY{list(values)}::int[]) value, orochi.shards
        WHERE table_name = '{table}'::regclass AND shard = orochi.get_shard_for_value('{table}', value) ORDER BY 1"""))


def verify(run, allows_error=healthy, since=0):
    """Prints statistics and the smallest anomalies of each kind. Transactions that began before `since` need only be atomic and durable."""
    _print_statistics(run)
    found = defaultdict(list)
    for workload in run.workloads:
        for anomaly in _anomalies(run, workload, allows_error, since):
            found[workload, anomaly.kind].append(anomaly)
    if not found:
        return
    print(f"Time 0 is {datetime.fromtimestamp(run.started_at, UTC)}", *(f"{time:9.4f} {event}" for time, event in run.events), sep="\n")
    for (workload, _), anomalies in found.items():
        for anomaly in sorted(anomalies, key=lambda anomaly: len(anomaly.transactions))[:_EXAMPLES]:
            print(f"\n{workload.name}: {anomaly}")
            if run.is_cluster:
                print(f"  final node by distribution value: {_placements(run, workload, anomaly)}")
    raise AssertionError("\n".join(["anomalies:", *(f"{len(anomalies):6} {workload.name}: {kind}" for (workload, kind), anomalies in found.items())]))
