"""Queries of the query fuzzer with correlated subqueries of every kind, in every clause, up to three levels deep."""

import dataclasses
from dataclasses import dataclass

from .querygen import Queries, Query
from .querygen_aggregate import MINIMAL, Item
from .querygen_condition import COMPARISONS, normal
from .querygen_from import Scope

_KEYS = ("kf", "kf", "kf", "km", "id")
#: The most rows that a subquery may scan in all of its executions on a heap.
_MAX_SCANNED = 250_000
_SET_OPERATIONS = ("UNION", "UNION ALL", "EXCEPT", "INTERSECT ALL")
TOO_MANY_ROWS = "21000"
DIVISION_BY_ZERO = "22012"


@dataclass(frozen=True)
class Outer:
    """What a subquery can refer to, and how often it runs."""

    #: Expressions with the values of key columns, each with the column's name.
    keys: tuple
    columns: tuple
    executions: int
    depth: int = 1


def keys_of(alias):
    return tuple((f"{alias}.{name}", name) for name in _KEYS)


class Subqueries(Queries):
    """Writes queries whose subqueries can be decorrelated, or must not be."""

    def query(self):
        r = self.random
        query = r.choice((self._per_row, self._per_row, self._per_group, self._in_aggregates, self._in_from, self._failing))()
        if r.random() < 0.08:
            query.prefix = "WITH RECURSIVE steps (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM steps WHERE n < 3) "
            query.where.append("(SELECT max(n) FROM steps) = 3")
        query.mode = r.choice(("plain",) * 8 + ("generic", "cursor"))
        return query

    # The outer query

    def _outer(self):
        """FROM, WHERE and what they offer to subqueries."""
        r = self.random
        table, rows = self._table(), r.choice((30, 60, 150))
        columns, keys = self._columns("a", table), keys_of("a")
        source, where = f"{table.name} a", [f"a.id < {rows}"]
        if r.random() < 0.3:
            other = self._table()
            columns, keys = columns + self._columns("b", other), keys + keys_of("b")
            # When PostgreSQL 18 eliminates a self-join, its grouping sets confuse the columns of both sides.
            partner = "a.id + 1" if other is table else "a.id"
            source += f" {r.choice(('JOIN', 'LEFT JOIN'))} {other.name} b ON b.id = {partner}{r.choice(('', ' AND b.id % 3 = 1'))}"
        elif r.random() < 0.15:
            source = f"(SELECT * FROM {table.name} ORDER BY id LIMIT {rows - 5}) a"
        scope = Scope(r, source, columns, rows, ["a.id"])
        if r.random() < 0.3:
            where.append(scope.condition(0))
        return scope, where, Outer(keys, tuple(columns), rows)

    def _per_row(self):
        r = self.random
        scope, where, outer = self._outer()
        items = [Item("a.id"), *(Item(self._output(outer)) for _ in range(r.choice((0, 1, 1, 2))))]
        if len(items) == 1 or r.random() < 0.3:
            where += [self._test(outer) for _ in range(r.choice((1, 1, 2)))]
        if r.random() < 0.15:
            items.append(Item(f"rank() OVER (ORDER BY {self._number(outer)})"))
        query = Query("subquery per row", items, scope.source, where)
        return self._sorted(query, [self._number(outer), "a.id"]) if r.random() < 0.15 else query

    def _per_group(self):
        r = self.random
        scope, where, outer = self._outer()
        keys = sorted({r.choice(outer.keys) for _ in range(2)})
        grouped = Outer((*keys, ("max(a.id)", "id")), (), outer.executions)
        names = ", ".join(sql for sql, _ in keys)
        items = [Item(f"trim_scale({sql})") for sql, _ in keys] + [Item("count(*)"), Item(self._output(grouped))]
        group = r.choice((names, names, names, f"ROLLUP ({names})", f"CUBE ({names})"))
        having = [self._test(grouped)] if r.random() < 0.35 else []
        query = Query("subquery per group", items, scope.source, where, group, having)
        if group == names and r.random() < 0.2:
            self._sorted(query, [self._number(grouped), *(sql for sql, _ in keys)])
        return query

    def _in_aggregates(self):
        r = self.random
        scope, where, outer = self._outer()
        call = r.choice((f"trim_scale(sum({self._number(outer)}))", f"count(*) FILTER (WHERE {self._test(outer)})"))
        group = r.choice(("", "a.id % 3", "ROLLUP (a.id % 3)", self._test(outer)))
        return Query("subquery in aggregate", [Item(call), Item("count(*)")], scope.source, where, group)

    def _in_from(self):
        r = self.random
        scope, where, outer = self._outer()
        if r.random() < 0.3:
            inner = Query("derived", [Item("a.id"), Item(f"{self._number(outer)} AS m")], scope.source, where).sql()
            return Query("subquery in FROM", [Item("d.id"), Item("trim_scale(d.m)")], f"({inner}) d", [r.choice(("d.m > 1", "d.m IS NULL"))])
        x, rows, _ = self._rows_of(outer)
        body = r.choice((f"SELECT count(*) AS m {rows}", f"SELECT {x}.id AS m {rows} ORDER BY {x}.id DESC LIMIT {r.choice((1, 3))}",
                         f"SELECT DISTINCT {x}.id % 4 AS m {rows}", f"SELECT count(*) AS m {rows} GROUP BY {x}.kf",
                         f"SELECT rank() OVER (PARTITION BY {x}.kf ORDER BY {x}.id) AS m {rows}"))
        join = r.choice((f", LATERAL ({body}) l", f" LEFT JOIN LATERAL ({body}) l ON true", f" LEFT JOIN LATERAL ({body}) l ON l.m > 1"))
        return Query("subquery in FROM", [Item("a.id"), Item("l.m")], scope.source + join, where)

    def _failing(self):
        """Subqueries that fail for some keys, in positions where the plan does not decide whether they run."""
        r = self.random
        scope, where, outer = self._outer()
        x, rows, _ = self._rows_of(dataclasses.replace(outer, depth=3))
        quotient = f"100 / ({x}.id % {r.choice((50, 400))} - 17)"
        value = r.choice((f"(SELECT {x}.id {rows})", f"(SELECT sum({quotient}) {rows})", f"(SELECT {quotient} {rows} AND {x}.id = a.id)",
                          f"(SELECT 100 / count(*) {rows})"))
        chosen = f"a.id % 30 = {r.randrange(30)}"
        value = r.choice((value, value, f"CASE WHEN {chosen} THEN {value} END", f"(NOT {chosen} OR {value} > 5)",
                          f"coalesce(nullif(a.id, {r.randrange(30)}), {value})"))
        return Query("failing subquery", [Item("a.id"), Item(value)], scope.source, where, codes=(TOO_MANY_ROWS, DIVISION_BY_ZERO))

    # Subqueries

    def _link(self, alias, inner, outer):
        """A condition that correlates a table with one of the queries around it."""
        r = self.random
        value, name = r.choice(outer.keys)
        own, dice = f"{alias}.{name}", r.random()
        if dice < 0.55:
            return r.choice((f"{own} = {value}", f"{value} = {own}"))
        if dice < 0.75:
            return f"{own} {r.choice(COMPARISONS)} {value}"
        column = r.choice(outer.columns) if outer.columns else None
        partner = column and inner.column(column.family)
        if dice < 0.88 and partner and column.collation == partner.collation:
            return f"{partner.sql} {r.choice(('=', '<', 'IS DISTINCT FROM'))} {column.sql}"
        return r.choice((f"{own} IS NOT DISTINCT FROM {value}", f"({own} = {value} OR {value} IS NULL)", f"{own} = {value}::numeric + 1"))

    def _rows_of(self, outer, is_correlated=True):
        """The alias, FROM and WHERE, and the scope of a subquery."""
        r = self.random
        alias, table, rows = "xyz"[outer.depth - 1], self._table(_MAX_SCANNED // outer.executions), r.choice((12, 40, 200))
        inner = Scope(r, "", self._columns(alias, table), rows, [])
        source, conditions = f"{table.name} {alias}", [f"{alias}.id < {rows}"]
        if is_correlated:
            conditions += [self._link(alias, inner, outer) for _ in range(r.choice((1, 1, 1, 2)))]
            if r.random() < 0.1:
                source = f"(SELECT * FROM {source} WHERE {conditions.pop()}) {alias}"
            elif r.random() < 0.1:
                source += f" LEFT JOIN {self.tables[-1].name} j ON j.id = {alias}.id AND j.kf = {r.choice(outer.keys)[0]}"
                conditions.append(r.choice(("j.id IS NULL", "j.id IS NOT NULL")))
        if r.random() < 0.25:
            conditions.append(inner.comparison(inner.column(), 0))
        executions = outer.executions * min(rows, table.rows + 1) // 2
        if outer.depth < 3 and executions * self.tables[-1].rows < 4 * _MAX_SCANNED and r.random() < 0.45:
            plain_keys = tuple(key for key in outer.keys if "(" not in key[0])
            nested = Outer(plain_keys + keys_of(alias), outer.columns + tuple(inner.columns), executions + 1, outer.depth + 1)
            conditions.append(self._test(nested))
        return alias, f"FROM {source} WHERE {' AND '.join(conditions)}", inner

    def _number(self, outer):
        """A scalar subquery that cannot fail."""
        r = self.random
        x, rows, _ = self._rows_of(outer)
        return r.choice((f"(SELECT count(*) {rows})", f"(SELECT sum({x}.id) {rows})", f"(SELECT max({x}.km) {rows})",
                         f"(SELECT min({x}.id) {rows} HAVING count(*) > 1)", f"(SELECT {x}.km {rows} ORDER BY {x}.id DESC LIMIT 1)",
                         f"(SELECT count(*) {rows} GROUP BY {x}.kf ORDER BY 1 DESC LIMIT 1)",
                         f"(SELECT {x}.kf {rows} AND {x}.id = {r.choice(outer.keys)[0]})"))

    def _test(self, outer):
        """A condition with a subquery."""
        r = self.random
        (value, name), negation, dice = r.choice(outer.keys), r.choice(("", "NOT ")), r.random()
        if dice < 0.25:
            return f"{value} {r.choice(COMPARISONS)} {self._number(outer)}"
        x, rows, _ = self._rows_of(outer, is_correlated=dice < 0.5 or r.random() < 0.7)
        if dice > 0.5 and r.random() < 0.12:
            other, more, _ = self._rows_of(outer)
            return f"({value} {negation}IN (SELECT {x}.{name} {rows} {r.choice(_SET_OPERATIONS)} SELECT {other}.{name} {more}))"
        rows += r.choice(("",) * 8 + (f" GROUP BY {x}.id, {x}.kf, {x}.km", f" ORDER BY {x}.id LIMIT 3"))
        if dice < 0.5:
            test = f"{negation}EXISTS (SELECT {rows})"
        elif dice < 0.75:
            test = f"{value} {r.choice(COMPARISONS)} {r.choice(('ANY', 'ALL'))} (SELECT {x}.{name} {rows})"
        elif dice < 0.87:
            test = f"{value} {negation}IN (SELECT {x}.{name} {rows})"
        else:
            second, other = r.choice(outer.keys)
            test = f"({value}, {second}) {negation}IN (SELECT {x}.{name}, {x}.{other} {rows})"
        return r.choice((f"({test})",) * 4 + (f"({test} OR {value} IS NULL)", f"(NOT ({test}))", f"(({test}) IS NULL)"))

    def _output(self, outer):
        """An item of a select list."""
        r = self.random
        dice = r.random()
        if dice < 0.35:
            return f"trim_scale({self._number(outer)})"
        if dice < 0.65:
            return self._test(outer)
        x, rows, inner = self._rows_of(outer)
        column, least = inner.column(), inner.column(*MINIMAL)
        # The text of an outer column shows which of several equal values the subquery has received.
        shown = r.choice(outer.columns).sql if outer.columns else "1"
        return r.choice((f"ARRAY(SELECT {column.sql}::text {rows} ORDER BY {x}.id DESC)", f"({normal(least, f'(SELECT max({least.sql}) {rows})')})",
                         f"(SELECT {column.sql} {rows} AND {x}.id = {r.choice(outer.keys)[0]})",
                         f'(SELECT max(concat({x}.id, {shown}) COLLATE "C") {rows})'))
