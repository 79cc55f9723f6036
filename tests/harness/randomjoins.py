"""Random SELECTs that join tables in all ways. Each has the columns k, x, s and n."""

#: The tables, and what they are distributed by; `r` is whole on every node, and `l` is nobody's.
KEYS = {"a": "k", "b": "k", "c": "x", "r": None, "l": None}


def tables(schema):
    """Statements that make them."""
    for number, (table, kind) in enumerate(zip(KEYS, ("int", "bigint", "int", "int", "smallint"), strict=True), 3):
        yield f"CREATE TABLE {schema}.{table} (k {kind}, x int, s text, n numeric(10, 2))"
        yield f"""INSERT INTO {schema}.{table} SELECT nullif(i * {number} % 17, 16), nullif(i * 7 % 13, 5), 'v' || nullif(i % 5, 2), i * 1.5
                  FROM generate_series(1, {10 * number}) i"""
        yield f"CREATE INDEX ON {schema}.{table} (k); CREATE INDEX ON {schema}.{table} (x)"


class Joins:
    """A source of statements, each of which is a text without parameters."""

    def __init__(self, random):
        self.random = random
        self.aliases = 0

    def table(self):
        """A table or a subquery, and its alias."""
        self.aliases += 1
        alias = f"t{self.aliases}"
        name = self.random.choice("aaabbbccrrl")
        source = self.random.choice([name] * 9 + [f"(SELECT * FROM {name} WHERE x > {self.number()})",
                                                  f"(SELECT k, max(x) AS x, min(s) AS s, count(*) AS n FROM {name} GROUP BY k)",
                                                  f"(SELECT k, x, min(s) AS s, sum(n) AS n FROM {name} GROUP BY k, x HAVING sum(n) > 20)"])
        return f"{source} {alias}", [alias]

    def number(self):
        """A value that often exists."""
        return self.random.randrange(14)

    def tree(self, count):
        """What FROM says of so many tables, and their aliases."""
        if count == 1:
            return self.table()
        left = self.random.randint(1, count - 1) if self.random.random() < 0.3 else count - 1
        (first, ours), (second, theirs) = self.tree(left), self.tree(count - left)
        kind = self.random.choice(["JOIN"] * 6 + ["LEFT JOIN"] * 4 + ["RIGHT JOIN", "FULL JOIN"])
        on = self.pair(self.random.choice(ours), self.random.choice(theirs))
        if kind != "FULL JOIN":
            while self.random.random() < 0.3:
                on += f" AND {self.random.choice([self.condition(ours + theirs), self.pair(self.random.choice(ours), self.random.choice(theirs))])}"
        return f"({first} {kind} {second} ON {on})", ours + theirs

    def pair(self, one, other):
        """Columns of two tables that are equal, mostly the keys."""
        return self.random.choice([f"{one}.k = {other}.k"] * 6 + [
            f"{one}.k = {other}.x", f"{one}.x = {other}.k", f"{one}.s = {other}.s AND {one}.k = {other}.k"])

    def condition(self, aliases):
        """A condition on one table, or on two."""
        one, other = self.random.choice(aliases), self.random.choice(aliases)
        return self.random.choice([
            f"{one}.k = {self.number()}", f"{one}.x > {self.number()}", f"{one}.x IS NULL", f"{one}.s LIKE 'v%'",
            f"{one}.k IN ({self.number()}, {self.number()})",
            f"coalesce({one}.x, 3) < {self.number()}", f"{one}.x + {other}.x > {self.number()}", f"{one}.s <> {other}.s", f"{one}.x < {other}.k",
            f"({one}.x = {self.number()} OR {other}.k = {self.number()})", f"{one}.x IS NOT DISTINCT FROM {other}.x", f"{one}.k = {other}.k",
            f"{one}.k > -1 - random()", f"length(current_user) > {one}.x",
            f"{one}.x < extract(century FROM now())", f"{one}.x >= (SELECT min(k) + {self.number()} FROM {self.random.choice('abr')})",
            f"CASE {one}.x WHEN {self.number()} THEN {other}.k > 3 ELSE true END"])

    def inner(self, aliases):
        """A subquery that depends on a row."""
        self.aliases += 1
        one, alias, table = self.random.choice(aliases), f"s{self.aliases}", self.random.choice("abcr")
        extra = self.random.choice(["", f" AND {alias}.x > {self.number()}", f" AND {alias}.x <> {one}.x"])
        if self.random.random() < 0.3:
            return f"{one}.k IN (SELECT {alias}.k FROM {table} {alias} WHERE {alias}.x < {self.number()})"
        if self.random.random() < 0.2:
            return f"{one}.x >= (SELECT count(*) FROM {table} {alias} WHERE {alias}.k = {one}.k AND {alias}.x > (SELECT min(x) FROM r WHERE r.k <> {one}.x))"
        word = self.random.choice(["EXISTS", "EXISTS", "NOT EXISTS"])
        return f"{word} (SELECT FROM {table} {alias} WHERE {self.pair(alias, one)}{extra})"

    def statement(self):
        """The next statement."""
        self.aliases = 0
        source, aliases = self.tree(self.random.choice([2, 2, 3, 3, 4]))
        conditions = [self.condition(aliases) for _ in range(self.random.choice([0, 0, 1, 2]))]
        conditions += [self.inner(aliases) for _ in range(self.random.choice([0, 0, 0, 1, 2]))]
        where = f" WHERE {' AND '.join(conditions)}" if conditions else ""
        columns = [f"{self.random.choice(aliases)}.{self.random.choice('kxsn')}" for _ in range(self.random.randint(1, 4))]
        numbers = ", ".join(str(number) for number in range(1, len(columns) + 1))
        functions = [self.random.choice(["sum", "min", "max", "count"]) for _ in range(2)]
        calls = ["count(*)", *(f"{function}({self.random.choice(aliases)}.{self.random.choice('kx')})" for function in functions),
                 f"sum(CASE WHEN {aliases[0]}.x > 5 THEN {aliases[-1]}.n ELSE 0 END)"]
        if self.random.random() < 0.2:
            calls = [f"count(DISTINCT {self.random.choice(aliases)}.{self.random.choice('kxs')})", *calls[:self.random.randrange(2)]]
        form = self.random.randrange(6)
        if form == 0:
            return f"SELECT {', '.join(calls)} FROM {source}{where}"
        if form in (1, 2):
            having = self.random.choice(["", "", " HAVING count(*) > 1", f" ORDER BY count(*) DESC, {numbers} LIMIT 5"])
            return f"SELECT {', '.join(columns + calls)} FROM {source}{where} GROUP BY {numbers}{having}"
        if form == 3:
            return f"SELECT {', '.join(columns)} FROM {source}{where} ORDER BY {numbers} LIMIT {self.number()} OFFSET {self.random.randrange(3)}"
        return f"SELECT {self.random.choice(['', '', 'DISTINCT '])}{', '.join(columns)} FROM {source}{where}"
