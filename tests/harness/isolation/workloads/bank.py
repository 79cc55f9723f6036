"""Transfers within groups of accounts. In every snapshot, each group sums to zero."""

from collections import Counter

from ..history import READ_COMMITTED, Anomaly, check_writes
from .base import Workload

_GROUPS = [range(first, first + 3) for first in range(0, 18, 3)]
_ACCOUNTS = _GROUPS[-1].stop


class Bank(Workload):
    name = "bank"
    distribution = {"accounts": "id", "transfers": "source"}
    writers = {"transfer": 3, "read_modify_write": 1}
    readers = {"sum_all": 2, "sum_group": 2}

    def tables(self):
        return f"""CREATE TABLE accounts (id int PRIMARY KEY, balance int) USING {self.access_method};
            CREATE TABLE transfers (source int, target int, amount int, id int) USING {self.access_method}"""

    def setup(self):
        return f"INSERT INTO accounts SELECT generate_series(0, {_ACCOUNTS - 1}), 0"

    @staticmethod
    def _record_transfer(client):
        """Returns the changes by account, in lock order."""
        (source, target), amount = client.random.sample(client.random.choice(_GROUPS), 2), client.random.randint(1, 999)
        client.note(row := (source, target, amount, client.transaction.id))
        client.execute("INSERT INTO transfers VALUES (%s, %s, %s, %s)", *row)
        return sorted([(source, -amount), (target, amount)])

    def transfer(self, client):
        for account, change in self._record_transfer(client):
            client.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", change, account)

    def read_modify_write(self, client):
        lock = " FOR UPDATE" if client.transaction.level == READ_COMMITTED else ""
        for account, change in self._record_transfer(client):
            rows = client.execute(f"SELECT balance FROM accounts WHERE id = %s{lock}", account)
            client.expect(len(rows) == 1, "missing or duplicate row")
            client.execute("UPDATE accounts SET balance = %s WHERE id = %s", sum(balance for balance, in rows) + change, account)

    def sum_all(self, client):
        client.expect(client.execute_last("SELECT count(*), sum(balance) FROM accounts") == [(_ACCOUNTS, 0)], "wrong total")

    def sum_group(self, client):
        group = client.random.choice(_GROUPS)
        if client.transaction.level == READ_COMMITTED:
            balances, = client.execute_last("SELECT " + ", ".join("(SELECT balance FROM accounts WHERE id = %s)" for _ in group), *group)
        else:
            balances = [balance for account in group for balance, in client.execute("SELECT balance FROM accounts WHERE id = %s", account)]
        client.expect(len(balances) == len(group) and None not in balances and sum(balances) == 0, "wrong total")

    def check(self, history, query, _since):
        transfers, expected = query("TABLE transfers"), Counter()
        yield from check_writes({transaction: transaction.facts for transaction in history}, transfers)
        for source, target, amount, _ in transfers:
            expected.update({source: -amount, target: amount})
        if (balances := sorted(query("TABLE accounts"))) != [(account, expected[account]) for account in range(_ACCOUNTS)]:
            yield Anomaly("wrong balance", f"the accounts are {balances}, but the transfers add up to {sorted(expected.items())}")
