"""A source database without Orochi, and its mirror `m`."""

import os
import re
from contextlib import closing

from . import process
from .server import Installation, Server
from .session import ok, perform

SOURCE_CONFIG = {"max_slot_wal_keep_size": "20GB"}
#: Makes both sides print equal values equally.
STYLES = ("SET datestyle = ISO; SET intervalstyle = postgres; SET timezone = UTC; SET extra_float_digits = 3; SET bytea_output = hex;"
          "SET search_path = public; SET quote_all_identifiers = off;")
#: The lines of a dump that come from initdb and from a cluster.
LOCAL_LINES = "COMMENT ON DATABASE db IS 'default administrative connection database';|GRANT CONNECT ON DATABASE db TO orochi_node;"
#: A value that is stored out of line.
LARGE = "(SELECT string_agg(md5(random()::text), E'\\t') FROM generate_series(1, 200))"


def source_server(installation, config=None):
    """OROCHI_MIRROR_SOURCE names the pg_config of another version."""
    other = os.environ.get("OROCHI_MIRROR_SOURCE")
    return Server(Installation(other) if other else installation, {**SOURCE_CONFIG, **(config or {})}, preload="", name="source").init().start()


class Pair:
    """Each statement has a connection of its own, so that servers can restart."""

    def __init__(self, source, source_database, server, database):
        self.source, self.source_database, self.server, self.database = source, source_database, server, database
        self.dsn = source.dsn(source_database)

    def there(self, sql, parameters=None):
        with closing(self.source.connect(self.source_database)) as session:
            session.set_client_encoding("UTF8")
            return ok(session, sql, parameters)

    def here(self, sql, parameters=None):
        return self.server.query(sql, parameters, self.database)

    def attempt(self, sql, parameters=None, user="postgres"):
        with closing(self.server.connect(self.database, user)) as session:
            return perform(session, sql, parameters)

    def fails(self, sqlstate, sql, parameters=None, user="postgres"):
        """Returns the message and the detail."""
        outcome = self.attempt(sql, parameters, user)
        assert outcome.error and outcome.error[0] == sqlstate, f"{sql}: {outcome}"
        return f"{outcome.error[2]} {outcome.detail}"

    def create(self, options=""):
        self.here(f"SELECT orochi.create_mirror('m', %s{options})", (self.dsn,))
        self.wait()

    def call(self, function, *arguments):
        self.here(f"SELECT orochi.{function}('m'{', %s' * len(arguments)})", arguments)

    def wait(self, seconds=60):
        outcome = self.attempt(f"CALL orochi.wait_for_mirror('m', '{seconds} s')")
        assert not outcome.error, (outcome, self.here("TABLE orochi.mirrors"))

    def status(self, column="status"):
        return self.here(f"SELECT {column} FROM orochi.mirror_status('m')")[0][0]

    def await_status(self, status):
        process.wait_until(lambda: self.status() == status, 60, f"the mirror is {status}")

    def tables(self):
        return dict(self.here("SELECT replace(source_table, 'public.', ''), status FROM orochi.mirror_tables"))

    def health(self):
        return self.here("""SELECT status, detail, hint FROM orochi.health() WHERE "check" IN ('mirror', 'health check')""")

    def leftovers(self):
        return self.there("SELECT slot_name FROM pg_replication_slots WHERE database = current_database() UNION ALL SELECT pubname FROM pg_publication")

    def check(self, *tables, row="to_jsonb(r.*)"):
        """Waits, and compares without the mirror's own verification."""
        self.wait()
        for table in tables:
            query = f"{STYLES} SELECT {row}::text FROM {table} r"
            assert sorted(self.here(query)) == sorted(self.there(query)), table

    def restore_schema(self):
        self.server.psql(self.server.run("pg_dump", "--schema-only", self.dsn).stdout, self.database)

    def await_table(self, table, status):
        process.wait_until(lambda: self.tables().get(table) == status, 90, f"table {table} is {status}")

    def refusal(self, procedure="cutover_mirror"):
        """The script with which a cutover or its rehearsal is refused."""
        outcome = self.attempt(f"CALL orochi.{procedure}('m')")
        assert outcome.error and "definitions differ" in outcome.error[2], outcome
        return outcome.detail

    def cut_over(self):
        """Also compares the schemas with pg_dump, which the mirror does not use."""
        self.here("CALL orochi.cutover_mirror('m')")
        theirs, ours = self.dumps()
        assert theirs == ours, f"only on the source: {sorted(theirs - ours)}\nonly here: {sorted(ours - theirs)}"

    def dumps(self):
        """The entries of `pg_dump --create` for both databases, without their names, storage and distribution."""
        for dsn, name in ((self.dsn, self.source_database), (self.server.dsn(self.database), self.database)):
            dump = self.server.run("pg_dump", "--create", "--schema-only", "--no-table-access-method", "--no-security-labels", "-N", "orochi*", dsn).stdout
            dump = re.sub(f"(?m)^({LOCAL_LINES})$", "", dump.replace(f"DATABASE {name}", "DATABASE db"))
            entries = (re.sub(r"(?m)^((--|\\|SET ).*)?\n", "", entry) for entry in re.split(r"(?m)^(?=-- Name: )", dump)[1:])
            yield {entry for entry in entries if entry and ("EXTENSION" not in entry or "orochi" not in entry)}

    def drop(self):
        self.here("SELECT orochi.drop_mirror(name, force => true) FROM orochi.mirrors")
