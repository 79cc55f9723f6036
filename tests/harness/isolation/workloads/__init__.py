"""The workloads. None of them can deadlock on one server."""

from .bank import Bank
from .batches import Batches
from .counters import Counters
from .foreign_keys import ForeignKeys
from .job_queue import JobQueue
from .lists import CommitChains, ListAppend


def all_workloads(*access_methods):
    """They take the access methods in turn. The two list workloads also use a heap."""
    kinds = (ListAppend, CommitChains, Bank, Counters, Batches, JobQueue, ForeignKeys)
    return [kind(access_methods[index % len(access_methods)]) for index, kind in enumerate(kinds)]
