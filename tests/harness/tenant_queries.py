"""A multi-tenant schema with user types, and random queries on it whose results do not depend on the plan."""

TYPES = """CREATE EXTENSION citext; CREATE TYPE state AS ENUM ('open', 'paid', 'done'); CREATE DOMAIN amount AS int NOT NULL CHECK (VALUE >= 0);
    CREATE TYPE pair AS (x int, y amount);
    CREATE FUNCTION tidy(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN trim($1); END';
    CREATE FUNCTION slug(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN lower(tidy($1)); END';
    CREATE FUNCTION stable_sign(int) RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN sign($1); END';
    CREATE FUNCTION my_tenant() RETURNS int LANGUAGE sql STABLE AS $$SELECT current_setting('app.tenant')::int$$"""
#: Distribution, the type of the tenant column and the number of rows. `other` is not co-located with the rest.
TABLES = {"orders": (6, "int", 90), "items": (6, "bigint", 70), "notes": (6, "int", 50), "other": (4, "int", 30), "kinds": ("reference", "int", 12),
          "local": (None, "int", 10)}
TABLE = """CREATE TABLE {name} (tenant {key}, id int, n int, cost amount, state state, mail citext, label text COLLATE "C", marks int[], body jsonb,
    p pair, day date);
    INSERT INTO {name} SELECT nullif(i * {rows} / 7 % 13, 12), i, nullif(i * 5 % 11, 3), i % 9, (enum_range(NULL::state))[i % 4],
        (ARRAY['ann', 'ANN', 'Bob', 'cy'])[i % 5],
        (ARRAY[' A', 'a ', 'b', 'B'])[i % 7], ARRAY[i % 3, i % 4], jsonb_build_object('n', i % 6), ROW(i % 5, i % 2)::pair, date '2026-01-30' + i % 8
    FROM generate_series(1, {rows}) i; CREATE INDEX ON {name} (tenant, id); CREATE INDEX ON {name} (n)"""
SECURITY = """ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes TO member USING (tenant = my_tenant());
    CREATE POLICY audit ON notes TO auditor USING (state <> 'open' OR n IN (SELECT n FROM kinds WHERE id < 4));
    CREATE VIEW paid AS SELECT * FROM orders WHERE state >= 'paid'; CREATE VIEW audited AS TABLE notes; ALTER VIEW audited OWNER TO auditor;
    CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM items WHERE cost > 1;
    GRANT SELECT ON ALL TABLES IN SCHEMA public TO member, auditor"""

NUMBERS = ["@.tenant", "@.n", "@.cost", "@.marks[2]", "(@.body ->> 'n')::int", "@.body['n']::int", "(@.p).x", "coalesce(@.n, $2)", "stable_sign(@.n)",
           "CASE WHEN $2 = 0 THEN @.n ELSE 12 / $2 END", "CASE @.state WHEN 'paid' THEN 1 ELSE @.n END", "length(concat(@.day, @.n))"]
VALUES = [*NUMBERS, "@.state", "@.state::text", "lower(@.mail)", "slug(@.label)", "@.marks[1:1]::bigint[]", "@.p", "@.day::text", "to_jsonb(@.p)",
          "ROW(@.n, @.state)"]
CONDITIONS = ["@.state = $3", "@.state > 'open'", "@.state IN ($3, 'done')", "@.mail = 'Ann'", "@.mail IS DISTINCT FROM 'BOB'", "(@.mail, @.id) > ('Ann', 20)",
              "(@.day, @.id) >= ('2026-02-01', $2)", "slug(@.label) = 'a'", "@.label < 'a' COLLATE \"POSIX\"", "@.tenant IN ($1, $2, 7)",
              "@.tenant = ANY ('{1,2,NULL}')",
              "@.tenant <> ALL (ARRAY[$1, $2])", "@.marks && ARRAY[$2, 1]", "@.tenant IS NULL", "@.n = $1", "@.n = @.tenant", "@.day < current_date"]
AGGREGATES = ["count(*)", "sum(#)", "avg(#)", "stddev(#)", "var_pop(#::numeric)", "bit_or(#)", "max(@.state)", "count(DISTINCT #)", "regr_count(#, @.id)",
              "cardinality(array_agg(#))", "avg(# * interval '1 hour')", "min(#) FILTER (WHERE @.mail = 'ANN')",
              "percentile_disc(0.5) WITHIN GROUP (ORDER BY #)"]
COLUMNS = ["id", "n", "cost", "state", "mail", "label", "marks", "body", "p", "day"]


class TenantQueries:
    """Queries with the parameters (int, int, state)."""

    def __init__(self, random):
        self.random, self.names, self.routed, self.ctes = random, 0, False, []

    def pick(self, *choices):
        return self.random.choice(choices)

    def maybe(self, text, chance=0.5):
        return text if self.random.random() < chance else ""

    def of(self, templates, aliases):
        return self.pick(*templates).replace("#", self.pick(*NUMBERS)).replace("@", self.pick(*aliases))

    def key(self, *aliases):
        return f"{self.pick(*aliases)}.{self.pick(*['tenant'] * 6, 'n')}"

    def alias(self):
        self.names += 1
        return f"t{self.names}"

    def table(self):
        return self.pick(*["orders", "items"] * 6, "notes", "notes", "kinds", "kinds", "paid", "ONLY orders", self.pick("other", "local", "audited", "guarded"))

    def source(self, depth):
        """Something with the columns of a table."""
        if depth == 0 or self.random.random() < 0.65:
            return self.table()
        t = self.alias()
        rows = f"FROM {self.table()} {t} {self.where([t], depth - 1)}"
        key = self.key(t)

        def replaced(tenant, n):
            return ", ".join([f"{tenant} AS tenant", *(f"({n})::int AS n" if column == "n" else f"{t}.{column}" for column in COLUMNS)])

        query = self.pick(
            f"SELECT * {rows} ORDER BY id LIMIT 20", f"SELECT DISTINCT ON ({key}) * {rows} ORDER BY {key}, id DESC",
            f"SELECT {replaced(self.key(t), f'rank() OVER (PARTITION BY {key} ORDER BY cost)')} {rows}",
            f"SELECT * {rows} {self.pick('UNION ALL', 'UNION ALL', 'EXCEPT', 'INTERSECT')} TABLE {self.table()}",
            f"TABLE {self.table()} UNION ALL TABLE {self.pick('orders', 'notes')}",
            f"SELECT {replaced('g.k', 'g.c')} FROM kinds {t}, (SELECT {key} AS k, count(*) AS c {rows}"
            f" GROUP BY {self.maybe('ROLLUP', 0.2)} ({key})) g WHERE id = 1")
        if self.random.random() < 0.3:
            self.ctes.append(f"w{t} AS {self.maybe('MATERIALIZED')} ({query})")
            return f"w{t}"
        return f"({query})"

    def condition(self, aliases, depth):
        if depth == 0 or self.random.random() < 0.6:
            return self.pick(self.of(CONDITIONS, aliases), f"({self.of(CONDITIONS, aliases)} OR {self.of(NUMBERS, aliases)} > 2)")
        t, outer = self.alias(), self.key(*aliases)
        rows = f"FROM {self.source(depth - 1)} {t} WHERE {self.condition([t], depth - 1)}"
        return self.maybe("NOT ", 0.3) + self.pick(f"EXISTS (SELECT {rows} AND {self.key(t)} = {outer})", f"{outer} IN (SELECT {self.key(t)} {rows})",
                                                   f"(SELECT count(*) {rows} AND {self.key(t)} = {outer}) < 3")

    def where(self, aliases, depth):
        parts = [self.maybe(self.condition(aliases, depth)),
                 self.maybe(f"{self.key(*aliases)} = {self.pick(*['$1'] * 6, '$2', 'my_tenant()')}", 0.8 * self.routed)]
        return "WHERE " + (" AND ".join(filter(None, parts)) or "true")

    def joins(self):
        aliases = [self.alias()]
        text = f"{self.source(2)} {aliases[0]}"
        for _ in range(self.pick(0, 1, 1, 2)):
            t = self.alias()
            on = f"{self.key(t)} = {self.key(*aliases)}" + self.maybe(f" AND {self.condition([t, *aliases], 1)}", 0.3)
            if self.random.random() < 0.25:
                text += f" {self.maybe('LEFT')} JOIN LATERAL (SELECT * FROM {self.table()} {t} WHERE {on} ORDER BY {t}.id LIMIT 2) {t} ON true"
            else:
                text += f" {self.pick('', '', '', 'LEFT', 'LEFT', 'RIGHT', 'FULL')} JOIN {self.source(1)} {t} ON {on}"
            aliases.append(t)
        return f"FROM {text} {self.where(aliases, 2)}", aliases

    def query(self):
        """The text, and whether the order of its rows is defined."""
        self.names, self.routed, self.ctes = 0, self.random.random() < 0.4, []
        rows, aliases = self.joins()
        key, value, number, t = self.key(*aliases), self.of(VALUES, aliases), self.of(NUMBERS, aliases), self.alias()
        totals = f"{self.of(AGGREGATES, aliases)}, {self.of(AGGREGATES, aliases)}"
        text = self.pick(
            f"SELECT {self.maybe('DISTINCT', 0.3)} {key}, {value}, {number} {rows}", f"SELECT {totals}, 1 {rows}",
            f"SELECT {self.pick(key, value)}, {totals} {rows} GROUP BY 1 {self.maybe('HAVING count(*) > 1', 0.3)}",
            f"SELECT {key}, {totals} {rows} GROUP BY ROLLUP (1)", f"SELECT DISTINCT ON (1) {key}, {value}, {number} {rows}",
            f"SELECT {value}, {number}, sum({number}) OVER (PARTITION BY {key} ORDER BY {aliases[0]}.cost) {rows}",
            f"SELECT {key}, {value}, (SELECT max({t}.id) FROM {self.table()} {t} WHERE {self.key(t)} = {key}) {rows}",
            f"SELECT {key}, {number}, 1 {rows} UNION ALL SELECT tenant, n, id FROM {self.table()}")
        is_ordered = "DISTINCT ON (1)" in text or self.random.random() < 0.5
        if is_ordered:
            text += f" ORDER BY 1 {self.maybe('DESC')}, 2, 3 {self.maybe('LIMIT 7 ' + self.maybe('OFFSET $2'))}"
        return (f"WITH {', '.join(self.ctes)} " if self.ctes else "") + text, is_ordered

    def arguments(self):
        first = self.pick(*range(13), "NULL")
        return f"{first}, {self.pick(first, 0, 1, 2, 5)}, '{self.pick('open', 'paid', 'done')}'"
