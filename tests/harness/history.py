"""A recorded history of list appends and transfers, and its checker."""

from collections import Counter
from dataclasses import dataclass

KEYS = range(24)


@dataclass
class Operation:
    #: `append` adds the id to the lists of all keys. `transfer` moves `id` units from the first key's account to the second's, and records the id.
    #: `read` returns one list, `sum` the total of all accounts, which start at 0.
    kind: str
    id: int
    keys: tuple = ()
    began: float = 0
    ended: float = 0
    #: `ok`, `failed` or `unknown`.
    outcome: str = "ok"
    value: object = None
    error: str = None


def _check_list(key, final, operations):
    position = {element: index for index, element in enumerate(final)}
    events = []
    for operation in operations:
        if operation.kind == "read" and operation.outcome == "ok":
            if operation.value != final[:len(operation.value)]:
                yield f"dirty read: {operation.id} saw elements of list {key} that did not last"
            events += [(operation.began, False, len(operation.value), operation), (operation.ended, True, len(operation.value), operation)]
        elif operation.kind == "append" and operation.id in position:
            events.append((operation.began, False, position[operation.id], operation))
            if operation.outcome == "ok":
                events.append((operation.ended, True, position[operation.id] + 1, operation))
    # Whatever has ended before an operation begins must be part of the list that it finds.
    confirmed = 0
    for _, is_end, length, operation in sorted(events, key=lambda event: event[:2]):
        if is_end:
            confirmed = max(confirmed, length)
        elif length < confirmed:
            yield f"stale {operation.kind}: {operation.id} found {length} of {confirmed} elements of list {key}"


def anomalies(history, lists, balances, ledger):
    """Compares a history with the final lists and balances by key, and the ids of the recorded transfers."""
    stored = Counter((key, element) for key, elements in [*lists.items(), ("ledger", ledger)] for element in elements)
    expected = Counter()
    for operation in history:
        places = {"append": operation.keys, "transfer": ("ledger",)}.get(operation.kind, ())
        counts = {stored.pop((place, operation.id), 0) for place in places}
        if counts - {0, 1}:
            yield f"duplicated: {operation}"
        elif len(counts) > 1:
            yield f"half committed: {operation}"
        elif counts == {0} and operation.outcome == "ok":
            yield f"lost: {operation}"
        elif counts == {1} and operation.outcome == "failed":
            yield f"committed despite its error: {operation}"
        if operation.kind == "transfer" and counts != {0}:
            expected.update(dict(zip(operation.keys, (-operation.id, operation.id), strict=True)))
        if operation.kind == "sum" and operation.outcome == "ok" and operation.value != 0:
            yield f"wrong sum: {operation}"
    yield from (f"never written: {element} in {place}" for place, element in stored)
    yield from (f"wrong balance: account {key} has {balance}, not {expected[key]}" for key, balance in balances.items() if balance != expected[key])
    for key, final in lists.items():
        yield from _check_list(key, final, [operation for operation in history if key in operation.keys])
