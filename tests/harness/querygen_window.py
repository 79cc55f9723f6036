"""Random window function calls whose results SQL determines, whatever the plan."""

from .querygen_aggregate import MINIMAL
from .querygen_condition import normal

DIRECTIONS = ("", "", " DESC", " NULLS FIRST", " DESC NULLS LAST")
_INTERVALS = ("'0 s'", "'90 min'", "'1 day'", "'10 days 3 hours'", "'1 mon'")
_RANGE_OFFSETS = {"int": (0, 1, 5, 100), "numeric": (0, 0.5, 3), "float": (0, 0.5, 3), "date": _INTERVALS, "timestamp": _INTERVALS, "timestamptz": _INTERVALS}


class Windows:
    """Windows over a scope. They often share their keys, so that one sort serves several."""

    def __init__(self, scope):
        self.scope, self.random = scope, scope.random
        self.partition, self.order = self._keys(), self._keys()
        self.direction = self.random.choice(DIRECTIONS)

    def _keys(self):
        return [self.scope.column() for _ in range(self.random.choice((0, 1, 1, 1, 2)))]

    def sort_keys(self, total=True):
        """The items of an ORDER BY."""
        return [key.sql + self.direction for key in self.order] + (self.scope.identity if total else [])

    def _over(self, total, frame=""):
        clauses = (("PARTITION BY", [key.sql for key in self.partition]), ("ORDER BY", self.sort_keys(total)))
        return f"OVER ({' '.join(word + ' ' + ', '.join(keys) for word, keys in clauses if keys)}{frame})"

    def _frame(self, total, short):
        """With `short`, a frame whose start moves has few rows: PostgreSQL recomputes some aggregates for each frame."""
        r = self.random
        unit = r.choice(["RANGE"] + ["ROWS"] * 3 * total + ["GROUPS"] * bool(total or self.order))
        offsets = (0, 1, 2, 7, 40) if short else (0, 1, 3, 1024, 1500)
        if unit == "RANGE":
            # PostgreSQL raises an error if a bound leaves the range of timestamps, and only for the rows that it compares.
            key = self.order[0] if len(self.order) == 1 and not total else None
            offsets = _RANGE_OFFSETS.get(key.family, ()) if key and (key.family in ("int", "numeric", "float") or key.table is None) else ()
        bounds = ["UNBOUNDED PRECEDING", *["{} PRECEDING"] * bool(offsets), "CURRENT ROW", *["{} FOLLOWING"] * bool(offsets), "UNBOUNDED FOLLOWING"]
        start = 0 if short and not total else r.randrange(len(bounds) - 1)
        end = r.randrange(max(start, 1), len(bounds) - (short and start > 0))
        frame = f" {unit} BETWEEN " + " AND ".join(bounds[index].format(r.choice(offsets or (0,))) for index in (start, end))
        return r.choice(("", frame, frame, frame)) if r.random() < 0.9 or not (short and start) else frame + " EXCLUDE CURRENT ROW"

    def rank(self):
        """A call that a run condition can limit."""
        function = self.random.choice(("row_number", "rank", "dense_rank"))
        return f"{function}() {self._over(function == 'row_number' or self.random.random() < 0.3)}"

    def call(self):
        """Any call."""
        r = self.random
        if r.random() < 0.3:
            self.partition, self.order = r.choice((self.partition, self.partition[:1], self._keys())), self._keys()
        return r.choices((self.rank, self._distribution, self._value, self._aggregate), (1, 1, 3, 7))[0]()

    def _distribution(self):
        r = self.random
        return r.choice((f"percent_rank() {self._over(False)}", f"cume_dist() {self._over(False)}", f"ntile({r.choice((1, 7, 5000))}) {self._over(True)}"))

    def _value(self):
        r, value = self.random, self.scope.column().sql
        shift, offset = r.choice(("lag", "lead")), r.choice((0, 2, -1, 1100))
        call = r.choice((f"{shift}({value})", f"{shift}({value}, {offset})", f"{shift}({value}, {offset}, {value})", f"first_value({value})",
                         f"last_value({value})", f"nth_value({value}, {r.choice((1, 3, 1030))})"))
        return f"{call} {self._over(True, self._frame(True, False))}"

    def _aggregate(self):
        r, value = self.random, self.scope.column()
        functions = ["count"] + ["min", "max"] * (value.family in MINIMAL)
        functions += {"int": ["sum", "sum", "avg", "bit_or"], "numeric": ["sum", "avg"] * 3, "bool": ["bool_and", "bool_or"],
                      "float": [] if value.wild else ["sum", "sum", "avg", "avg", "stddev", "var_pop"]}.get(value.family, [])
        function = r.choice(functions)
        total = value.family == "float" or r.random() < 0.5
        invertible = function in ("count", "bool_and", "bool_or") or (function in ("sum", "avg") and value.family == "int")
        argument = "*" if function == "count" and r.random() < 0.4 else value.sql
        condition = f" FILTER (WHERE {self.scope.identity[0]} % 3 > 0)" if r.random() < 0.2 else ""
        call = f"{function}({argument}){condition} {self._over(total, self._frame(total, not invertible))}"
        return normal(value, call) if function in ("min", "max") and not total else call
