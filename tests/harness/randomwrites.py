"""Random statements that write to tables t and u, which are distributed by id and tenant, and r, which is whole on every node."""

import re

TABLES = {
    "t": "CREATE TABLE t (id int PRIMARY KEY, v int, n numeric(10, 2) DEFAULT 1.5, s text, at timestamptz, CHECK (v < 1000))",
    "u": "CREATE TABLE u (tenant int, id int, v int NOT NULL, s varchar(20), PRIMARY KEY (tenant, id))",
    "r": "CREATE TABLE r (id int PRIMARY KEY, name text, w int)",
}
VIEWS = """CREATE VIEW checked AS SELECT * FROM t WHERE v < 500 WITH CHECK OPTION;
    CREATE VIEW screened WITH (security_barrier) AS SELECT * FROM t WHERE id % 7 <> 0"""
KEYS = {"t": "id", "u": "tenant"}


class Writes:
    """A source of statements, each of which is a text without parameters."""

    def __init__(self, random):
        self.random = random

    def statement(self):
        """The next statement."""
        return self.random.choice([self.insert, self.insert, self.insert, self.update, self.update, self.delete, self.merge, self.within, self.move,
                                   self.by_view, self.by_cursor])()

    def number(self):
        """A key that often exists."""
        return self.random.randrange(60)

    def value(self, table):
        """An int, computed from the row."""
        column = {"t": "v", "u": "v", "r": "w"}[table]
        return self.random.choice([
            f"{self.number()}", f"{table}.{column} + 1", f"{table}.{column} * 2", f"coalesce({table}.{column}, 0) - {table}.id", "NULL",
            f"CASE WHEN {table}.id % 3 = 1 THEN {table}.{column} ELSE {self.number()} END", f"length(current_user) + {table}.{column}",
            f"abs({table}.{column} - {self.number()})", f"(SELECT count(*) FROM t o WHERE o.v < {table}.id)"])

    def text(self, table):
        """A text, computed from the row."""
        return self.random.choice([
            f"'it''s ' || {table}.id", "upper('a\"b\\c{}')", "NULL", f"left(md5({table}.id::text), 5)", "''",
            f"to_char(date '2024-01-31' + {table}.id, 'DD.MM.YYYY')", "'\u00e9, (x) $1'", "extract(century from now())::text"])

    def condition(self, table, depth=2):
        """What rows have to meet."""
        column = {"t": "v", "u": "v", "r": "w"}[table]
        key = KEYS.get(table, "id")
        simple = [
            f"{table}.{key} = {self.number()}", f"{table}.{key} = {self.number()}::bigint", f"{self.number()} = {table}.{key}",
            f"{table}.{column} > {self.number()}", f"{table}.id IN ({self.number()}, {self.number()}, {self.number()})",
            f"{table}.{column} IS NULL", f"{table}.id % 5 = {self.random.randrange(5)}", "now() > timestamptz '2020-01-01'",
            f"{table}.{column} BETWEEN {self.number()} AND {self.number()}", f"{table}.{key} = NULL",
        ]
        if table != "r":
            simple += [f"EXISTS (SELECT FROM r WHERE r.id = {table}.id AND r.w > {self.number()})",
                       f"{table}.id IN (SELECT r.id FROM r WHERE r.w IS NOT NULL)",
                       f"{table}.{column} > (SELECT count(*) FROM r WHERE r.id < {self.number()})"]
        # By rows that lie on other nodes.
        other = "u" if table == "t" else "t"
        simple += [f"EXISTS (SELECT FROM {other} o WHERE o.v = {table}.id)",
                   f"{table}.{column} >= (SELECT max(o.v) FROM {other} o WHERE o.id % 9 = {table}.id % 9)"]
        if depth == 0 or self.random.random() < 0.5:
            return self.random.choice(simple)
        first, second = self.condition(table, depth - 1), self.condition(table, depth - 1)
        return self.random.choice([f"({first} AND {second})", f"({first} OR {second})", f"NOT ({first})", f"({first} AND {second})"])

    def returning(self, table):
        """Rows that are returned, or none."""
        return self.random.choice(["", "", f" RETURNING {table}.*", f" RETURNING {table}.id, {table}.id + 1 AS next, 'x'"])

    def insert(self):
        """INSERT of some rows, many of which conflict."""
        table = self.random.choice(["t", "t", "u", "r"])
        columns = {"t": "id, v, s", "u": "tenant, id, v, s", "r": "id, w, name"}[table]
        pick = self.random.randrange
        start, count = self.number(), pick(1, 15)
        if self.random.random() < 0.5:
            extra = "i % 7, " if table == "u" else ""
            source = f"SELECT {extra}i, i * {pick(40)}, 'row ' || i FROM generate_series({start}, {start + count}) i"
        else:
            extra = f"{pick(7)}, " if table == "u" else ""
            source = "VALUES " + ", ".join(f"({extra}{start + i}, {pick(1100) if table == 't' else pick(100)}, 'value {pick(9)}')" for i in range(count))
        target = {"t": "(id)", "u": "(tenant, id)", "r": "(id)"}[table]
        value = {"t": "v", "u": "v", "r": "w"}[table]
        conflict = self.random.choice([
            "", " ON CONFLICT DO NOTHING", f" ON CONFLICT {target} DO NOTHING",
            f" ON CONFLICT {target} DO UPDATE SET {value} = {table}.{value} + excluded.{value}",
            f" ON CONFLICT {target} DO UPDATE SET {value} = excluded.{value} WHERE {table}.{value} < {self.number()}"])
        return f"INSERT INTO {table} ({columns}) {source}{conflict}{self.returning(table)}"

    def update(self):
        """UPDATE, sometimes with a reference table."""
        table = self.random.choice(["t", "t", "u", "r"])
        value, text = {"t": ("v", "s"), "u": ("v", "s"), "r": ("w", "name")}[table]
        new, words = self.value(table), self.text(table)
        sets = self.random.choice([f"{value} = {new}", f"{text} = {words}", f"({value}, {text}) = ({new}, {words})"])
        if table != "r" and self.random.random() < 0.2:
            return f"UPDATE {table} SET {text} = r.name FROM r WHERE r.id = {table}.id AND {self.condition(table)}{self.returning(table)}"
        return f"UPDATE {table} SET {sets} WHERE {self.condition(table)}{self.returning(table)}"

    def delete(self):
        """DELETE of a part of the rows."""
        table = self.random.choice(["t", "u", "r"])
        joined = "WHERE"
        if self.random.random() < 0.25:
            first, second = self.random.choice("tur"), self.random.choice("tur")
            joined = (f"USING {first} a {self.random.choice(['LEFT', 'FULL', 'INNER'])} JOIN {second} b ON b.id = a.id + {self.random.randrange(2)} "
                      f"WHERE a.id = {table}.id AND (b.id IS NULL OR b.id > {self.number()}) AND")
        return f"DELETE FROM {table} {joined} {table}.id % 4 = {self.random.randrange(4)} AND {self.condition(table)}{self.returning(table)}"

    def source(self):
        """Rows with a key each, and a value."""
        start, count = self.number(), self.random.randrange(1, 20)
        return self.random.choice([
            f"(SELECT i AS id, i * 3 AS v FROM generate_series({start}, {start + count}) i)", f"(VALUES ({start}, 1), ({start + 7}, NULL)) AS",
            f"(SELECT id, w AS v FROM r WHERE id > {start})", "(SELECT tenant * 9 AS id, max(v) AS v FROM u GROUP BY tenant)",
            f"(SELECT id, v FROM t WHERE id % 4 = {self.random.randrange(4)})", "(SELECT 1 AS id, 1 AS v WHERE false)"])

    def merge(self):
        """MERGE by the key, with some of its actions."""
        table = self.random.choice(["t", "t", "r"])
        value = {"t": "v", "r": "w"}[table]
        matched = self.random.choice([f"UPDATE SET {value} = coalesce(s.v, 0) + {self.number()}", "DELETE", "DO NOTHING"])
        missing = self.random.choice([f"INSERT (id, {value}) VALUES (s.id, s.v)", "INSERT (id) VALUES (s.id)", "DO NOTHING"])
        actions = [f"WHEN MATCHED AND {table}.{value} > {self.number()} THEN {matched}",
                   f"WHEN NOT MATCHED AND s.id <> {self.number()} THEN {missing}",
                   f"WHEN MATCHED THEN UPDATE SET {value} = 5"]
        actions = [action for action in actions if self.random.random() < 0.8] or actions
        extra = self.random.choice(["", "", f" AND s.v > {self.number()}", f" AND {table}.id % 3 = 0"])
        return f"MERGE INTO {table} USING {self.source()} s (id, v) ON {table}.id = s.id{extra} {' '.join(actions)}"

    def within(self):
        """What is deleted or changed goes on to another table."""
        change = self.random.choice([f"DELETE FROM t WHERE {self.condition('t', 1)} RETURNING id, v",
                                     f"UPDATE t SET v = 7 WHERE {self.condition('t', 1)} RETURNING id, v",
                                     f"INSERT INTO t (id, v) SELECT id, v FROM {self.source()} s (id, v) ON CONFLICT DO NOTHING RETURNING id, v"])
        rest = self.random.choice(["INSERT INTO u SELECT id % 7, id, coalesce(v, 0), 'moved' FROM c ON CONFLICT DO NOTHING",
                                   "SELECT count(*), sum(v) FROM c",
                                   "UPDATE u SET v = c.id FROM c WHERE c.id = u.id AND u.tenant = 3", "DELETE FROM u USING c WHERE u.id = c.id", "SELECT 1",
                                   "MERGE INTO r USING c ON c.id = r.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (c.id, 'c', c.v)"])
        return f"WITH c AS ({change}) {rest}"

    def by_view(self):
        """A statement for t through a view."""
        statement = self.random.choice([self.insert, self.update, self.delete])()
        return re.sub(r"^(INSERT INTO|UPDATE|DELETE FROM) t ", rf"\1 {self.random.choice(['checked', 'screened'])} AS t ", statement)

    def by_cursor(self):
        """Rows one by one, where a cursor stands."""
        table = self.random.choice(["t", "u", "r"])
        change = self.random.choice([f"DELETE FROM {table}", f"UPDATE {table} SET {'name' if table == 'r' else 's'} = {self.text(table)}"])
        return f"""DO $do$ DECLARE c CURSOR FOR SELECT FROM {table} WHERE id % 9 = {self.random.randrange(9)} AND id < {self.number()} FOR UPDATE;
            BEGIN FOR each IN c LOOP {change} WHERE CURRENT OF c; END LOOP; END $do$"""

    def move(self):
        """Other keys, which nothing has yet or one row at most."""
        if self.random.random() < 0.5:
            return f"UPDATE t SET id = {self.number()}, s = 'moved' WHERE id = {self.number()}"
        key = self.random.choice([1000, -1000])
        return f"UPDATE u SET tenant = (tenant + 3) % 7, id = u.id + {key} WHERE u.id = {self.number()} AND {self.condition('u', 1)}"


TYPES = """CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad'); CREATE DOMAIN percent AS int NOT NULL CHECK (VALUE BETWEEN 0 AND 100);
    CREATE FUNCTION tenant() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN current_setting('app.tenant')::int; END $$;
    CREATE FUNCTION mixed(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 * 7 % 100; END'"""
#: `typed` is distributed by id, and `typed_ref` is a reference table.
TYPED_TABLE = """CREATE TABLE {t} (id int PRIMARY KEY, mood mood DEFAULT 'fine', share percent DEFAULT 5, mail citext, marks int[] DEFAULT '{{1,2,3}}',
    twice int GENERATED ALWAYS AS (share * 2) STORED)"""
#: Needs the roles `member` and `curator`.
TYPED_ACCESS = """ALTER TABLE {t} ENABLE ROW LEVEL SECURITY; CREATE POLICY members ON {t} TO member USING (id % 3 <> tenant()) WITH CHECK (share < 95);
    CREATE POLICY curators ON {t} TO curator USING (id % 4 <> 0) WITH CHECK (true);
    GRANT ALL ON {t} TO curator; GRANT SELECT, INSERT, DELETE, UPDATE (id, mood, share, marks, twice) ON {t} TO member;
    CREATE VIEW {t}_curated WITH (security_barrier) AS SELECT * FROM {t} WHERE id <> 13; ALTER VIEW {t}_curated OWNER TO curator;
    GRANT ALL ON {t}_curated TO member"""


class TypedWrites:
    """Statements for tables with user-defined types and policies, whose parameters have the types of `PARAMETERS`."""

    PARAMETERS = "int, mood, citext, int[]"

    def __init__(self, random):
        self.random = random

    def pick(self, *choices):
        return self.random.choice(choices)

    def arguments(self):
        keys = ",".join(str(self.random.randrange(60)) for _ in range(self.random.randrange(5)))
        return [str(self.random.randrange(60)), self.pick("'sad'", "'fine'", "'glad'", "NULL") + "::mood",
                self.pick("'ann'", "'ANN'", "'Bob''s'", "NULL") + "::citext", f"'{{{keys}}}'::int[]"]

    def bind(self, statement):
        """The statement with literals for its parameters."""
        arguments = self.arguments()
        return re.sub(r"\$(\d)", lambda found: f"({arguments[int(found[1]) - 1]})", statement)

    def statement(self):
        table = self.pick("typed", "typed", "typed_ref")
        form = self.pick(self.upsert, self.upsert, self.update, self.update, self.delete, self.merge, self.chain)
        return form(table if form in (self.merge, self.chain) else self.pick(table, table, f"{table}_curated"))

    def condition(self):
        def simple():
            return self.pick(
                "x.id = $1", "x.id = ANY ($4)", "x.id IN ($1, $1 + 1, 7)", "x.mood > $2", "x.mail = $3", "x.mail IS DISTINCT FROM $3", "x.share < $1",
                "(x.mood, x.id) > ($2, $1)", "(x.mail, x.share) <= ($3, $1)", "x.marks[2] > $1", "x.marks[1:2] && $4", "mixed(x.id) < $1",
                "x.id % 3 = tenant()", "CASE WHEN tenant() = 0 THEN true ELSE x.id > 50 / tenant() END",
                "(x.id, x.mood) IN (SELECT id, mood FROM typed_ref)", "EXISTS (SELECT FROM typed_curated o WHERE o.id = x.id)",
                "EXISTS (SELECT FROM typed o WHERE o.share = x.id)", "x.id IN (SELECT share FROM ONLY typed)")
        return self.pick(simple(), simple(), f"({simple()} {self.pick('AND', 'OR')} {simple()})")

    def assignments(self):
        columns = [self.pick("mood = $2", "mood = DEFAULT", "mood = greatest(x.mood, $2)"), self.pick("mail = $3", "mail = upper(x.mail)"),
                   self.pick("share = $1", "share = mixed(x.share + 1)", "share = x.share + 9", "share = coalesce(x.share, (SELECT id FROM typed))"),
                   self.pick("marks[2] = $1", "marks[1] = x.id, marks[3] = tenant()", "marks = $4"), self.pick("twice = DEFAULT", "id = x.id")]
        return ", ".join(self.random.sample(columns, self.pick(1, 1, 2, 3)))

    def returning(self):
        return self.pick("", " RETURNING x.*", " RETURNING (x.id, x.mood), x.marks[2], x.mail = $3", " RETURNING x.id, current_user, tenant()",
                         " RETURNING x.id, (SELECT count(*) FROM typed o WHERE o.share > x.share)")

    def upsert(self, table):
        rows = self.pick("VALUES ($1, $2, $3)", "SELECT i, $2, $3 FROM generate_series($1, $1 + 6) i")
        action = self.pick("NOTHING", "NOTHING", f"UPDATE SET {self.assignments()}", "UPDATE SET id = excluded.id, mood = excluded.mood",
                           f"UPDATE SET share = (SELECT n FROM c) WHERE {self.condition()}")
        return f"WITH c AS (SELECT $1 AS n) INSERT INTO {table} AS x (id, mood, mail) {rows} ON CONFLICT (id) DO {action}{self.returning()}"

    def update(self, table):
        joined = self.pick("WHERE", "WHERE", "FROM typed j WHERE j.id = x.share AND", "FROM typed_ref j WHERE j.id = x.id AND")
        return f"UPDATE {self.pick('', 'ONLY ')}{table} x SET {self.assignments()} {joined} {self.condition()}{self.returning()}"

    def delete(self, table):
        return f"DELETE FROM {self.pick('', 'ONLY ')}{table} x WHERE x.id % 4 = $1 % 4 AND {self.condition()}{self.returning()}"

    def merge(self, table):
        source = self.pick("generate_series($1, $1 + 5) s (id)", "typed_ref s", "typed s", "(SELECT DISTINCT unnest($4) AS id) s")
        key = self.pick("s.id", "70 - s.id")
        return (f"MERGE INTO {self.pick('', 'ONLY ')}{table} x USING {source} ON x.id = {key} WHEN MATCHED AND {self.condition()} THEN "
                f"{self.pick('DELETE', 'DO NOTHING')} WHEN MATCHED THEN UPDATE SET {self.assignments()} "
                f"WHEN NOT MATCHED THEN INSERT (id, mood, mail) VALUES ({key}, $2, $3)")

    def chain(self, table):
        """Writable CTEs whose parts read each other's tables and results. No row is modified twice."""
        other = self.pick("typed", "typed_ref")
        return self.pick(
            f"WITH new AS (INSERT INTO {table} (id) VALUES ($1) ON CONFLICT DO NOTHING RETURNING *) TABLE new UNION ALL SELECT * FROM {table} WHERE id = $1",
            f"WITH old AS (UPDATE {table} x SET {self.assignments()} WHERE id = $1 RETURNING id), "
            f"new AS (INSERT INTO {table} (id) SELECT $1 WHERE NOT EXISTS (TABLE old) RETURNING id) TABLE old UNION ALL TABLE new",
            f"WITH gone AS (DELETE FROM {table} x WHERE x.id % 6 = 0 AND {self.condition()} RETURNING id), next AS (UPDATE {other} x SET {self.assignments()} "
            f"FROM gone WHERE x.id = gone.id + 1 AND {self.condition()} RETURNING x.*) SELECT *, (SELECT sum(share) FROM {table}) FROM next")
