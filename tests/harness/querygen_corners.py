"""Queries of the query fuzzer with CASE, set operations of mixed types, LATERAL joins, and rows that PostgreSQL never evaluates.

A query that can fail is written so that every plan of PostgreSQL evaluates the failing expression for the same rows.
"""

import dataclasses

from .querygen import Query
from .querygen_aggregate import Item
from .querygen_condition import CLOSE, COMPARISONS, OPEN, normal
from .querygen_from import Scope
from .querygen_readers import FUNCTIONS, READERS
from .querygen_subquery import DIVISION_BY_ZERO, TOO_MANY_ROWS, Outer, Subqueries, keys_of

_CODES = (TOO_MANY_ROWS, DIVISION_BY_ZERO)
_SET_OPERATIONS = ("UNION ALL",) * 5 + ("UNION", "UNION", "EXCEPT", "EXCEPT ALL", "INTERSECT", "INTERSECT ALL")
#: Families with a common type, to which no cast can fail.
_COMPATIBLE = (("int",), ("int", "numeric"), ("int", "float"), ("text",), ("text",), ("date", "timestamp", "timestamptz"))
_LATERAL_JOINS = (",", "CROSS JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN")
#: Their weights for the first subquery, which is mostly correlated so that a rewrite pays, and for the others.
_FIRST_JOIN = (2, 1, 6, 4, 1, 1)
_LATER_JOIN = (1, 1, 2, 3, 4, 3)


class Corners(Subqueries):
    """Writes them for tiny tables."""

    #: Bounds of the outer table's id in a semi join.
    semi_join_rows = (10, 30, 150)
    semi_join_filter = ""

    def query(self):
        r = self.random
        makers = self._makers()
        query = r.choices(list(makers), list(makers.values()))[0]()
        if query.mode == "plain" and not query.codes:
            query.mode = r.choice(("plain",) * 10 + ("generic", "generic", "exists") + READERS * query.ordered)
        query.fetched = r.choice((1, 3, 12))
        return query

    def _makers(self):
        return {self._case_query: 20, self._mixed_set: 15, self._laterals: 27, self._semi_join: 5, self._page: 8, self._failing_page: 10,
                self._failing_stream: 7, self._failing_window: 4, self._failing_operand: 4}

    def _scope_of(self, table, source=None, alias="a"):
        return Scope(self.random, source or f"{table.name} {alias}", self._columns(alias, table), table.rows, [f"{alias}.id"])

    def _outer(self):
        scope, where, outer = super()._outer()
        # Deep nesting is the subject of `Subqueries`, and takes long.
        return scope, where, dataclasses.replace(outer, depth=self.random.choice((2, 3, 3)))

    def _limit(self):
        """LIMIT and OFFSET, which are parameters of a prepared statement."""
        r = self.random
        offset = f" OFFSET {OPEN}{r.choice((1, 4))}::int8{CLOSE}" if r.random() < 0.2 else ""
        return f"LIMIT {OPEN}{r.choice((1, 2, 3, 5, 20))}::int8{CLOSE}{offset}"

    # CASE

    def _exists(self, outer):
        _, rows, _ = self._rows_of(outer)
        return f"{self.random.choice(('', 'NOT '))}EXISTS (SELECT {rows})"

    def _case(self, scope, outer, is_boolean, depth=1):
        """A CASE with subqueries in its operand, its conditions or its results."""
        r = self.random

        def result():
            dice = r.random()
            if dice < 0.1 and depth:
                return self._case(scope, outer, is_boolean, depth - 1)
            if is_boolean:
                return self._exists(outer) if dice < 0.5 else self._test(outer) if dice < 0.65 else r.choice(("true", "true", "false"))
            return self._number(outer) if dice < 0.6 else r.choice(("0", r.choice(outer.keys)[0]))

        def condition():
            dice = r.random()
            if dice < 0.35:
                return f"a.id % {r.choice((2, 10, 500))} = 1"
            return scope.condition(0) if dice < 0.7 else self._exists(outer) if dice < 0.9 else self._test(outer)

        count = r.choice((1, 1, 2))
        if r.random() < 0.25:
            operand = self._number(outer) if r.random() < 0.4 else "a.id % 3"
            arms = [operand, *(f"WHEN {value} THEN {result()}" for value in range(count))]
        else:
            arms = [f"WHEN {condition()} THEN {result()}" for _ in range(count)]
        if r.random() < 0.7:
            arms.append(f"ELSE {result()}")
        return f"CASE {' '.join(arms)} END"

    def _case_query(self):
        r = self.random
        scope, where, outer = self._outer()
        query = Query("CASE", [Item("a.id")], scope.source, where)
        clause = r.choice(("WHERE", "WHERE", "WHERE", "SELECT", "SELECT", "ON", "ORDER BY", "aggregate", "GROUP BY"))
        if clause == "WHERE":
            test = self._case(scope, outer, True)
            where.append(r.choice((test, test, f"NOT {test}", f"{test} OR a.kf = 1", f"coalesce({test}, true)")))
        elif clause == "SELECT":
            query.items.append(Item(f"trim_scale({self._case(scope, outer, False)})"))
        elif clause == "ON":
            query.source += f" {r.choice(('JOIN', 'LEFT JOIN'))} {self._table().name} d ON d.id = a.id + 2 AND {self._case(scope, outer, True)}"
            query.items.append(Item("d.id"))
        elif clause == "ORDER BY":
            return self._sorted(query, [f"({self._case(scope, outer, False)}) + a.id % 2", "a.id"])
        elif clause == "GROUP BY":
            return dataclasses.replace(query, items=[Item(self._case(scope, outer, True)), Item("count(*)")], group="1")
        else:
            is_filter = r.random() < 0.5
            case = self._case(scope, outer, is_filter)
            return dataclasses.replace(query, items=[Item(f"count(*) FILTER (WHERE {case})" if is_filter else f"trim_scale(sum({case}))")])
        return self._sorted(query, ["a.id"]) if r.random() < 0.3 else query

    # Set operations

    def _branch(self, columns):
        """A branch whose equal values have the same text in the common type."""
        r = self.random
        scope = self._scope_of(self._table())
        items = []
        for number, families in enumerate(columns):
            value = scope.column(*families) if r.random() < 0.9 else None
            value = value or scope.leaf(r.choice(families))
            sql = normal(value)
            if value.family == "text":
                # As char(n), strings would be equal despite their trailing spaces.
                sql = value.sql + "::varchar" * value.type.startswith("char") + ' COLLATE "C"' * bool(value.collation)
            items.append(Item(f"{sql} AS u{number}"))
        return Query("mixed set", items, scope.source, [scope.condition(0)] if r.random() < 0.4 else [])

    def _mixed_set(self):
        r = self.random
        columns = [r.choice(_COMPATIBLE) for _ in range(r.choice((1, 2, 2, 3)))]
        query = self._branch(columns)
        # The last branch has the ORDER BY and LIMIT of the whole. The first has no parentheses, with which SELECT INTO cannot begin.
        query.prefix = f"{self._branch(columns).sql()} {r.choice(_SET_OPERATIONS)} "
        if r.random() < 0.35:
            branch = self._branch(columns)
            if r.random() < 0.5:
                self._sorted(branch, ["a.id"])
            query.prefix += f"({branch.sql()}) {r.choice(_SET_OPERATIONS)} "
        names = [f"u{number}" for number in range(len(columns))]
        if r.random() < 0.3:
            query = Query(query.shape, [Item(name) for name in names], f"({query.sql()}) u", ["u0 IS NOT NULL"] * r.randrange(2))
            if r.random() < 0.3:
                query.items.append(Item("count(*)"))
                query.group = ", ".join(names)
        if r.random() < 0.8:
            self._sorted(query, r.sample(names, len(names)), limit=False)
            query.limit = self._limit() if r.random() < 0.8 else ""
        return query

    # LATERAL

    def _lateral_body(self, outer, is_correlated, may_repeat):
        """A subquery with the column m. Unless `may_repeat`, it has at most four rows."""
        r = self.random
        x, rows, _ = self._rows_of(outer, is_correlated)
        if r.random() < 0.45:
            return f"SELECT {r.choice(('count(*)', 'count(*)', f'max({x}.id)', f'coalesce(sum({x}.id), 0)::int8'))} AS m {rows}"
        value = f"{r.choice(outer.keys)[0]}::int8" if is_correlated else "2::int8"
        bodies = [f"SELECT count(*) AS m {rows} HAVING count(*) > 1", f"SELECT DISTINCT {x}.id % 4 AS m {rows}",
                  f"SELECT {x}.id AS m {rows} ORDER BY {x}.id DESC LIMIT {r.choice((1, 3))} OFFSET {r.choice((0, 0, 1))}",
                  f"SELECT count(*) AS m {rows} GROUP BY {x}.id % 2", f"SELECT coalesce({value}, 0) AS m",
                  f"SELECT {x}.id % 3 AS m {rows} {r.choice(('UNION', 'EXCEPT', 'INTERSECT'))} SELECT ({value} % 3)::int",
                  f"SELECT m FROM generate_series(1, {value} % 3) m"]
        if may_repeat:
            bodies += [f"SELECT {x}.id AS m {rows}", f"SELECT 1::int8 AS m {rows}", f"SELECT rank() OVER (ORDER BY {x}.kf) AS m {rows}"]
        return r.choice(bodies)

    def _lateral_source(self):
        """The leftmost item of FROM, which is empty at times. A condition in WHERE would turn outer joins into inner ones."""
        table = self._table()
        return table, f"(SELECT * FROM {table.name} WHERE {self.random.choice(('id < 30', 'id < 60', 'id < 60', 'kf + id < 0'))}) a"

    def _lateral_condition(self, kind, alias, keys):
        """An inner join often leaves no row, so that the outer joins after it have an empty side. A FULL JOIN needs an equality or none."""
        r = self.random
        if r.random() < (0.25 if kind == "JOIN" else 0.65):
            return "true"
        if kind == "FULL JOIN" or r.random() < 0.25:
            return f"{alias}.m = {r.choice(keys)[0]}"
        return f"{alias}.m {r.choice(('> 1', '> 100000', '< 0', 'IS NULL'))}"

    def _laterals(self):
        r = self.random
        table, source = self._lateral_source()
        # The keys before the last comma, and those of the join that follows it.
        before, joined = (), keys_of("a")
        aliases = [f"l{number}" for number in range(r.choice((1, 2, 2, 3)))]
        repeating = r.choice(aliases)
        for alias in aliases:
            kind = r.choices(_LATERAL_JOINS, _FIRST_JOIN if alias == aliases[0] else _LATER_JOIN)[0]
            # The right side of a RIGHT or FULL JOIN must not refer to its left side.
            keys = {"RIGHT JOIN": before, "FULL JOIN": ()}.get(kind, before + joined)
            outer = Outer(keys, (), min(table.rows, 200), 3)
            source += f" {kind} LATERAL ({self._lateral_body(outer, bool(keys) and r.random() < 0.9, alias == repeating)}) {alias}"
            if kind == ",":
                before, joined = before + joined, ()
            elif kind != "CROSS JOIN":
                source += f" ON {self._lateral_condition(kind, alias, joined)}"
            joined += ((f"{alias}.m", "id"),)
        names = ["a.id", *(f"{alias}.m" for alias in aliases)]
        where = [f"{r.choice(names)} {r.choice(('IS NULL', 'IS NOT NULL', '> 1'))}"] if r.random() < 0.15 else []
        if r.random() < 0.2:
            return Query("LATERAL", [Item("count(*)"), *(Item(f"sum({name})") for name in names)], source, where)
        query = Query("LATERAL", [Item(name) for name in names], source, where)
        return self._sorted(query, names) if r.random() < 0.25 else query

    # Searches and pages

    def _semi_join(self):
        """A search for a partner, which PostgreSQL ends at the first match."""
        r = self.random
        key = r.choice(("kf", "kf", "kf", "km", None))
        rest = r.choice(("x.id <> a.id", "x.km <> a.km", "x.km < a.km", "x.km >= a.km", "x.km + x.id > a.id"))
        rows = f"FROM {self._table().name} x WHERE {rest}"
        if key and r.random() < 0.2:
            test = f"a.{key} IN (SELECT x.{key} {rows})"
        else:
            test = f"{r.choice(('', '', 'NOT '))}EXISTS (SELECT {rows}{f' AND x.{key} = a.{key}' if key else ''})"
        source = f"(SELECT * FROM {self._table().name} WHERE id < {r.choice(self.semi_join_rows)}{self.semi_join_filter}) a"
        if r.random() < 0.7:
            return Query("semi join", [Item("count(*)"), Item("sum(a.id)")], source, [test])
        return self._sorted(Query("semi join", [Item("a.id")], source, [test]), ["a.id"])

    def _page(self):
        """The first rows in an order that a B-tree may provide, with subqueries."""
        r = self.random
        scope, where, outer = self._outer()
        items = [Item("a.id"), *(Item(self._output(outer)) for _ in range(r.choice((0, 1, 1, 2))))]
        if r.random() < 0.25:
            guess = r.choice(("", " AND abs(x.kf) = x.kf AND x.id % 1 = 0"))
            items.append(Item(f"(SELECT x.id FROM {self._table().name} x WHERE x.id < a.id{guess} ORDER BY x.id DESC LIMIT 1)"))
            # Misled by its guesses, PostgreSQL too may read all earlier rows each time.
            where.append(f"a.id % {1 + scope.rows // 100} = 0")
        if r.random() < 0.25:
            where.append(self._exists(outer))
        query = self._sorted(Query("page", items, scope.source, where), r.choice((["a.id"], ["a.id"], ["a.km", "a.id"])), limit=False)
        if r.random() < 0.7:
            query.limit = self._limit()
        else:
            query.mode = r.choice(READERS)
        return query

    # Errors in rows that are not reached

    def _quotient(self, alias):
        """Fails for about one row."""
        return f"100 / ({alias}.id - {self.random.randrange(1, 40)})"

    def _failing_value(self):
        """A scalar subquery of `a`, or an expression of one, that fails for a few rows."""
        r = self.random
        table = self._table()
        key = r.choice(("id", "id", "km", "kf"))
        rows = f"FROM {table.name} x WHERE x.{key} = a.{key}"
        chosen = r.randrange(2, 40)
        return r.choice((f"(SELECT x.id {rows})" if key == "km" else f"(SELECT x.id FROM {table.name} x WHERE x.id - (x.id = {chosen})::int = a.id)",
                         f"100 / ((SELECT count(*) {rows}) + a.id - {chosen})", f"(SELECT 100 / (count(*) + a.id - {chosen}) {rows})",
                         f"(SELECT sum({self._quotient('x')}) {rows})", f"(SELECT {self._quotient('x')} {rows} AND x.id = a.id)",
                         f"CASE WHEN a.id > {chosen} THEN (SELECT x.id FROM {table.name} x WHERE x.id % 2 = a.id % 2) END"))

    def _failing_page(self):
        """With a LIMIT or in a cursor, PostgreSQL evaluates an expensive output after the sort."""
        r = self.random
        scope, where, _ = self._outer()
        query = Query("failing page", [Item("a.id"), Item(self._failing_value())], scope.source, where, codes=_CODES)
        self._sorted(query, [scope.column().sql for _ in range(r.randrange(2))] + ["a.id"], limit=False)
        query.mode = r.choice(("plain", "plain", "plain", "generic", "fetch", r.choice(FUNCTIONS)))
        if query.mode != "fetch" or r.random() < 0.3:
            query.limit = self._limit()
        return query

    def _stopping_early(self, query):
        """Adds a reader to a query that evaluates its rows in the order of its result."""
        query.mode = self.random.choice(("plain", "generic", *READERS, *FUNCTIONS))
        if query.mode not in READERS:
            query.limit = self._limit()
        return dataclasses.replace(query, ordered=True, codes=_CODES)

    def _failing_stream(self):
        """OFFSET 0 keeps the sort below everything that can fail, so each row is evaluated only when it is fetched."""
        r = self.random
        direction = r.choice(("", "", " DESC"))
        source = f"(SELECT * FROM {self._table().name} ORDER BY id{direction} OFFSET 0) a"
        query = Query("failing stream", [Item("a.id")], source, order=f"a.id{direction}")
        if r.random() < 0.7:
            query.items.append(Item(self._failing_value()))
        else:
            query.where.append(f"{self._failing_value()} IS DISTINCT FROM 7")
        return self._stopping_early(query)

    def _failing_window(self):
        """A window function evaluates its argument for the rows that it needs."""
        r = self.random
        value = self._quotient("a")
        call = r.choice((f"lag({value})", f"lead({value}, 2)", f"first_value({value})", f"nth_value({value}, 2)", f"sum({value})",
                         f"lag(a.id, 1, {value})", f"max({value}) FILTER (WHERE a.id % 2 = 0)"))
        window, order = r.choice((("ORDER BY a.id", "a.id"), ("PARTITION BY a.kf ORDER BY a.id", "a.kf, a.id")))
        query = Query("failing window", [Item("a.id"), Item(f"{call} OVER ({window})")], f"{self._table().name} a", order=order)
        return self._stopping_early(query) if r.random() < 0.7 else dataclasses.replace(query, ordered=True, codes=_CODES)

    def _failing_operand(self):
        """PostgreSQL tests the cheaper condition first. No index can serve the other one, so nothing evaluates its operand earlier."""
        r = self.random
        table, operator = self._table(), r.choice(COMPARISONS[2:])
        if r.random() < 0.5:
            guard = r.choice(("a.id % 3 = b.id % 7", "a.id + 30 < b.id + 0", "a.id + 20 <= b.id + 0"))
            condition = f"{guard} AND a.id + 0 {operator} b.id + {self._quotient('b')}"
            source = f"{table.name} a {r.choice(('JOIN', 'LEFT JOIN', 'RIGHT JOIN'))} {self._table().name} b ON {condition}"
            return Query("failing operand", [Item("count(*)"), Item("sum(a.id + b.id)")], source, codes=_CODES)
        inner = self._scope_of(table, alias="x")
        column = r.choice([column for column in inner.columns if column.sql.startswith("x.c")])
        operand = f"CASE WHEN {self._quotient('a')} > 0 THEN {inner.constant(column)} END"
        value = f"(SELECT count(*) FROM {inner.source} WHERE x.id < {r.choice((0, 0, 0, 5))} AND {column.sql} {operator} {operand})"
        return Query("failing operand", [Item("a.id"), Item(value)], f"{self._table().name} a", codes=_CODES)


class IndexedCorners(Corners):
    """Writes them for larger tables, in which PostgreSQL finds the rows of a subquery through a B-tree."""

    semi_join_rows = (50, 500, 1000, 2000)
    #: For NULL, every search would go through all rows.
    semi_join_filter = " AND km IS NOT NULL"

    def _makers(self):
        return {self._case_query: 20, self._mixed_set: 8, self._laterals: 15, self._semi_join: 25, self._page: 32}

    def _outer(self):
        r = self.random
        table = self._table()
        scope = self._scope_of(table)
        if r.random() < 0.2:
            scope.source += f" {r.choice(('JOIN', 'LEFT JOIN'))} {self._table().name} b ON b.id = a.km::int8"
        where = r.choice(([], [], [f"a.id < {r.choice((20, 500, 2000))}"], [f"a.km = {r.randrange(3000)}"], [scope.condition(0)]))
        return scope, where, Outer(keys_of("a"), tuple(scope.columns), table.rows, 3)

    def _lateral_source(self):
        table = self._table()
        return table, f"(SELECT * FROM {table.name} WHERE id < {self.random.choice((10, 100, 1000))}) a"

    def _rows_of(self, outer, is_correlated=True):
        r = self.random
        inner = self._scope_of(self._table(), alias="x")
        conditions = ["x.id < 12"]
        if is_correlated:
            value, name = r.choice([key for key in outer.keys if key[1] != "kf"])
            # An index on an integer cannot be searched for a numeric.
            conditions = [f"x.{name} = {value}{'::int8' if name == 'km' else ''}"]
        if r.random() < 0.25:
            conditions.append(inner.comparison(inner.column(), 0))
        return "x", f"FROM {inner.source} WHERE {' AND '.join(conditions)}", inner
