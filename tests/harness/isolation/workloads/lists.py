"""Appends to lists, and reads of them by every path that takes a snapshot. dependencies.py checks the history."""

import itertools

from ..dependencies import Append, Read, check_lists
from .base import Workload

_KEYS = 2400
#: The window of keys in use advances by one after this many appends, which keeps the lists short.
_APPENDS_PER_KEY = 12


class ListAppend(Workload):
    name = "lists"
    clients = 9
    is_major = True
    writers = {"read_and_append": 8, "append_two": 4, "append_one": 10, "write_skew": 3, "use_savepoints": 2, "use_cursor": 2, "read_in_trigger": 1}
    readers = {"read_one": 16, "read_in_turn": 6, "read_together": 6, "read_in_stable_function": 2, "read_in_volatile_function": 2}
    bursts = {"read_one": 4}
    #: The table of each key, by its remainder. As many keys are in use at a time.
    layout = ("heap", "main") * 7 + ("reference",)

    def __init__(self, access_method):
        super().__init__(access_method)
        self.distribution = {f"{self.name}_{kind}": None if kind == "reference" else "key" for kind in (*self.layout, "probes")}
        self._tables = sorted({self._table(key) for key in range(len(self.layout))})
        self._elements, self._first_key = itertools.count(1), 0

    def _table(self, key):
        return f"{self.name}_{self.layout[key % len(self.layout)]}"

    def _holds(self, table, key):
        return f"{key} % {len(self.layout)} = ANY (ARRAY{[rest for rest in range(len(self.layout)) if self._table(rest) == table]})"

    def tables(self):
        return f"CREATE TABLE {self.name}_probes (key int, target int, items int[]);" + ";".join(
            f"CREATE TABLE {table} (key int PRIMARY KEY, items int[]) USING {self.access_method if table.endswith('main') else 'heap'}"
            for table in self._tables)

    def setup(self):
        def lookup(key, into):
            return "".join(f"IF {self._holds(table, key)} THEN SELECT items INTO {into} FROM {table} WHERE key = {key}; END IF;" for table in self._tables)

        rows = (f"INSERT INTO {table} SELECT key, '{{}}' FROM generate_series(0, {_KEYS - 1}) key WHERE {self._holds(table, 'key')}" for table in self._tables)
        functions = (f"""CREATE FUNCTION {self.name}_{volatility}(a int, b int, OUT of_a int[], OUT of_b int[]) {volatility} LANGUAGE plpgsql
            AS $$ BEGIN {lookup('a', 'of_a')} {lookup('b', 'of_b')} END $$""" for volatility in ("stable", "volatile"))
        trigger = f"""CREATE FUNCTION {self.name}_probe() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {lookup('NEW.target', 'NEW.items')} RETURN NEW; END $$;
            CREATE TRIGGER probe BEFORE INSERT ON {self.name}_probes FOR EACH ROW EXECUTE FUNCTION {self.name}_probe()"""
        return ";".join([*functions, trigger, *rows])

    def check(self, history, query, since):
        return check_lists(history, {key: items for table in self._tables for key, items in query(f"TABLE {table}")}, since)

    def _keys(self, client, count):
        first = self._first_key
        return [(first + offset) % _KEYS for offset in client.random.sample(range(len(self.layout)), count)]

    def _ordered_keys(self, client, count):
        """In lock order."""
        return sorted(self._keys(client, count), key=lambda key: (self._table(key), key))

    def _append(self, client, key, execute=None):
        element = next(self._elements)
        self._first_key = element // _APPENDS_PER_KEY
        client.note(Append(key, element))
        rows = (execute or client.execute)(f"UPDATE {self._table(key)} SET items = array_append(items, %s) WHERE key = %s RETURNING key", element, key)
        client.expect(rows == [(key,)], "UPDATE did not find exactly one row")

    def _select(self, keys):
        """The keys are ordered by table."""
        conditions = ((table, ", ".join("%s" for _ in group)) for table, group in itertools.groupby(keys, self._table))
        return " UNION ALL ".join(f"SELECT key, items FROM {table} WHERE key {'= %s' if marks == '%s' else f'IN ({marks})'}" for table, marks in conditions)

    @staticmethod
    def _observed(client, keys, rows):
        """What the last statement read."""
        statement, rows = client.transaction.statements[-1], [row for row in rows if row[1] is not None]
        client.expect(sorted(key for key, _ in rows) == sorted(keys), "missing or duplicate row")
        return Read(dict(rows), statement.began, statement.ended)

    def _read(self, client, keys, execute=None):
        client.note(self._observed(client, keys, (execute or client.execute)(self._select(keys), *keys)))

    def append_one(self, client):
        self._append(client, *self._keys(client, 1), client.execute_last)

    def append_two(self, client):
        for key in self._ordered_keys(client, 2):
            self._append(client, key)

    def read_and_append(self, client):
        keys = self._ordered_keys(client, 3)
        steps = client.random.sample([True, False, client.random.random() < 0.5], 3)
        targets = iter(sorted(client.random.choices(keys, k=2), key=keys.index))
        for is_append in steps:
            if is_append:
                self._append(client, next(targets))
            else:
                self._read(client, [client.random.choice(keys)])

    def write_skew(self, client):
        self._read(client, keys := self._ordered_keys(client, len(self.layout)))
        self._append(client, client.random.choice(keys))

    def use_savepoints(self, client):
        kept, undone = keys = self._ordered_keys(client, 2)
        client.execute("SAVEPOINT kept")
        self._append(client, kept)
        client.execute("RELEASE kept; SAVEPOINT undone")
        self._append(client, undone)
        client.execute("ROLLBACK TO undone")
        client.transaction.facts.pop()
        self._read(client, keys)

    def use_cursor(self, client):
        """The cursor has the snapshot of DECLARE, and so does not see the append."""
        keys = self._ordered_keys(client, 3)
        client.execute(f"DECLARE lists CURSOR FOR {self._select(keys)}", *keys)
        declared = client.transaction.statements[-1].began
        rows = client.execute("FETCH 1 FROM lists") if client.random.random() < 0.5 else []
        self._append(client, client.random.choice(keys))
        read = self._observed(client, keys, rows + client.execute("FETCH ALL FROM lists"))
        client.transaction.facts.insert(0, Read(read.lists, declared, read.ended))

    def read_in_trigger(self, client):
        place, key = self._keys(client, 2)
        client.note(self._observed(client, [key], client.execute_last(f"INSERT INTO {self.name}_probes VALUES (%s, %s) RETURNING target, items", place, key)))

    def read_one(self, client):
        self._read(client, self._keys(client, 1), client.execute_last)

    def read_in_turn(self, client):
        for key in self._keys(client, 3):
            self._read(client, [key])

    def read_together(self, client):
        self._read(client, self._ordered_keys(client, client.random.choice((2, len(self.layout)))), client.execute_last)

    def read_in_stable_function(self, client):
        keys = self._keys(client, 2)
        lists, = client.execute_last(f"SELECT * FROM {self.name}_stable(%s, %s)", *keys)
        client.note(self._observed(client, keys, zip(keys, lists, strict=True)))

    def read_in_volatile_function(self, client):
        """Each of its statements has a snapshot."""
        keys = self._keys(client, 2)
        lists, = client.execute_last(f"SELECT * FROM {self.name}_volatile(%s, %s)", *keys)
        client.note(*(self._observed(client, [key], [(key, items)]) for key, items in zip(keys, lists, strict=True)))


class CommitChains(ListAppend):
    """Single-node commits, which only session order and reads link to each other, and snapshots that span them."""

    name = "chains"
    writers = {"append_one": 5, "read_then_append": 1}
    readers = {"read_one": 4, "read_together": 5, "read_in_stable_function": 1}
    #: Several commits of a session then fit between the arrivals of one read at two nodes.
    bursts = {"append_one": 10, "read_one": 6}
    layout = ("heap", "main") * 4

    def read_then_append(self, client):
        source, target = self._keys(client, 2)
        self._read(client, [source])
        self._append(client, target)
