"""The interface of a workload."""

from contextlib import nullcontext


class Workload:
    name = None
    clients = 6
    #: One major and one minor workload run at any time.
    is_major = False
    #: The distribution column by table; None for a reference table. The first table is distributed.
    distribution = {}
    #: Weights by action. An action is a method that takes a Client and performs one transaction.
    writers, readers = {}, {}
    read_committed_only = ()
    #: How many times in a row an action runs at READ COMMITTED.
    bursts = {}

    def __init__(self, access_method):
        self.access_method = access_method

    def tables(self):
        """SQL that creates the tables."""
        raise NotImplementedError

    def setup(self):
        """SQL that runs once they are distributed."""
        return ""

    def admit(self, _action):
        """A context manager around the transaction, whose value says whether it may run now."""
        return nullcontext(True)

    def expects_error(self, _transaction):
        return False

    def check(self, history, query, since):
        """Yields anomalies. `query` reads the final state. Transactions that began before `since` need only be atomic and durable."""
        raise NotImplementedError
