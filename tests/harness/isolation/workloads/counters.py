"""Invoice numbers that are drawn under the lock of a row, usually on another node. Each holder must see the previous holder's invoice."""

from collections import defaultdict

from ..history import Anomaly, check_writes
from .base import Workload

_LOCKED_SHOPS, _UPDATED_SHOPS = (2, 3), (0,)
_SHOPS = 4
#: Each shop starts a new series after this many transactions, which varies the nodes.
_SERIES_LENGTH = 100


class Counters(Workload):
    name = "counters"
    distribution = {"shops": "id", "invoices": "series"}
    writers = {"draw_under_lock": 2, "draw_under_update": 1}
    #: At higher levels, the snapshot is older than the lock, and only an update makes the waiter fail.
    read_committed_only = ("draw_under_lock",)

    def tables(self):
        return f"""CREATE TABLE shops (id int PRIMARY KEY, draws int) USING {self.access_method};
            CREATE TABLE invoices (series int, number int, id int) USING {self.access_method}; CREATE INDEX ON invoices (series, number)"""

    def setup(self):
        return f"INSERT INTO shops SELECT generate_series(0, {_SHOPS - 1}), 0"

    def draw_under_lock(self, client):
        self._draw(client, "SELECT id FROM shops WHERE id = %s FOR UPDATE", client.random.choice(_LOCKED_SHOPS))

    def draw_under_update(self, client):
        self._draw(client, "UPDATE shops SET draws = draws + 1 WHERE id = %s", client.random.choice(_UPDATED_SHOPS))

    @staticmethod
    def _draw(client, lock, shop):
        series = shop + _SHOPS * (1 + client.transaction.id // _SERIES_LENGTH)
        client.execute(lock, shop)
        (number,), = client.execute("SELECT coalesce(max(number), 0) + 1 FROM invoices WHERE series = %s", series)
        client.note(row := (series, number, client.transaction.id))
        client.execute("INSERT INTO invoices VALUES (%s, %s, %s)", *row)

    def check(self, history, query, since):
        invoices, by_id, holders = query("TABLE invoices"), {transaction.id: transaction for transaction in history}, defaultdict(list)
        yield from check_writes({transaction: transaction.facts for transaction in history}, invoices)
        for series, number, writer in invoices:
            holders[series, number].append(by_id[writer])
        for (series, number), transactions in holders.items():
            if sum(transaction.began >= since for transaction in transactions) > 1:
                yield Anomaly("repeated number", f"{number} in series {series}", transactions)
            if number > 1 and (series, number - 1) not in holders:
                yield Anomaly("skipped number", f"{number - 1} in series {series}", transactions)
