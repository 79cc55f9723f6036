"""The table under test, its twin, and what is attached to them."""

import datetime

from .. import pipelines
from ..session import ok, perform

ROLES = ("ann", "bob", "cat")
SCHEMAS = "north, south, common"
OPTIONS = {"search_path": "north,south,common,orochi", "client_min_messages": "error"}
KINDS = ("heap", "columnar", "hypertable", "distributed", "distributed hypertable", "reference", "single-shard")
#: A statement may lose against a concurrent one, as a deadlock victim or by a serialization failure.
CONFLICTS = ("40P01", "40001")
KEYS, SHARDS = 6, 2

SETUP = f"""CREATE SCHEMA north; CREATE SCHEMA south; CREATE SCHEMA common; GRANT ALL ON SCHEMA {SCHEMAS} TO PUBLIC;
    CREATE FUNCTION common.stamp() RETURNS trigger IMMUTABLE LANGUAGE plpgsql AS 'BEGIN NEW.v := NEW.v + 100; RETURN NEW; END';
    CREATE TABLE common.history (day date, k int, n bigint, total bigint); GRANT SELECT ON history TO PUBLIC;
    CREATE TABLE north.t (k int, at date, id int, v int, w int, note text DEFAULT 'note', CONSTRAINT main PRIMARY KEY (k, at, id));
    ALTER TABLE t OWNER TO ann; GRANT SELECT, INSERT ON t TO cat"""
NAMES = """SELECT relname, relnamespace::regnamespace, relowner::regrole, attname, relrowsecurity, relforcerowsecurity
    FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum = 6 WHERE relname IN ('t', 'renamed')"""


def day(week, offset=0):
    """Each week is a chunk."""
    return datetime.date(2020, 1, 6) + datetime.timedelta(weeks=week, days=offset)


class Subject:
    def __init__(self, cluster, nodes, twin, chance):
        self.cluster, self.nodes, self.twin, self.chance = cluster, nodes, twin, chance
        #: The node of a local table, and the one that runs the current step.
        self.home = self.coordinator = nodes[0]
        self.distribution, self.is_hypertable, self.method = None, False, "heap"
        self.has_aggregate, self.policies, self.pipeline, self.messages = False, set(), None, 0
        self.file = cluster.servers[0].root / "messages.json"
        #: Retention drops the first one, which writers therefore avoid.
        self.weeks = [0, 1]
        self.both(SETUP)
        self.read_names()
        for week in self.weeks:
            self.fill(week)

    def read_names(self):
        (self.table, self.schema, self.owner, self.note, *flags), = ok(self.twin, NAMES)
        self.is_secured, self.is_forced = (flag == "t" for flag in flags)

    @property
    def kind(self):
        if self.is_hypertable:
            return "distributed hypertable" if self.distribution else "hypertable"
        return self.distribution or self.method

    @property
    def has_shards(self):
        return self.distribution in ("distributed", "single-shard")

    @property
    def has_parts(self):
        return self.distribution == "distributed" or self.is_hypertable

    @property
    def holders(self):
        """Sessions on the nodes that have the table."""
        return self.nodes if self.distribution else [self.home]

    def run(self, statement, node=None, refusal=None, as_owner=False):
        """Runs a statement on the cluster. It must succeed, or fail with the SQLSTATE `refusal`."""
        node = node or self.coordinator
        statement = f"SET LOCAL ROLE {self.owner}; {statement}" if as_owner else statement
        for _ in range(10):
            print(f"  node {self.nodes.index(node) + 1}: {statement}")
            outcome = perform(node, statement)
            if not outcome.error or outcome.error[0] not in CONFLICTS:
                break
        assert (outcome.error and outcome.error[0]) == refusal, f"{statement}: {outcome}"
        return outcome.rows

    def both(self, statement, **options):
        self.run(statement, **options)
        ok(self.twin, statement)

    def fill(self, week):
        self.both(f"INSERT INTO {self.table} (k, at, id, v, w) SELECT i % {KEYS}, date '{day(week)}' + i % 7, 900 + i, i, 0 FROM generate_series(0, 11) i")

    def leaves(self):
        """The session, name and access method of each relation that stores rows."""
        query = f"""SELECT c.oid::regclass, amname FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relkind = 'r'
            AND c.oid = ANY ('{self.table}'::regclass || ARRAY(SELECT relid FROM pg_partition_tree('{self.table}'))) ORDER BY relname"""
        return [(node, *row) for node in self.holders for row in ok(node, query)]

    def send_message(self):
        """Gives a row to the pipeline, and to the twin."""
        self.messages += 1
        row = {"k": self.messages % KEYS, "at": str(day(self.weeks[-1])), "id": 1000 + self.messages, "v": 1, "w": 1}
        with self.file.open("a") as file:
            file.write(pipelines.json_lines(row))
        ok(self.twin, f"INSERT INTO {self.table} (k, at, id, v, w) VALUES %s", (tuple(row.values()),))

    def await_message(self):
        pipelines.wait_for(self.home, f"SELECT count(*) FROM {self.table} WHERE id = {1000 + self.messages}", [("1",)], 60)

    def drop(self):
        self.both(f"DROP SCHEMA {SCHEMAS} CASCADE", node=self.home)
        for node in self.nodes:
            assert ok(node, "SELECT name FROM orochi.pipelines UNION ALL SELECT proc FROM orochi.jobs") == []
