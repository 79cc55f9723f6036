"""A server whose cold tier is behind a recording proxy."""

import contextlib

from . import process
from .objects import ObjectServer
from .s3_proxy import s3_proxy
from .server import Server
from .session import ok, perform


class ColdTier:
    def __init__(self, server, store, proxy):
        self.server, self.store, self.proxy = server, store, proxy
        self.base = (server.data / "postgresql.conf").read_text()
        self.session = server.connect()

    def restart(self, **settings):
        """Restarts with empty memory caches, a fresh proxy, and these orochi.* settings on top of the initial ones."""
        self.session.close()
        self.server.stop()
        (self.server.data / "postgresql.conf").write_text(self.base)
        self.server.configure({f"orochi.{name}": value for name, value in settings.items()})
        self.proxy.reset()
        self.session = self.server.start().connect()

    def sql(self, statement):
        return ok(self.session, statement)

    def value(self, query):
        return self.sql(query)[0][0]

    def sqlstate(self, statement):
        error = perform(self.session, statement).error
        return error and error[0]

    def await_health(self, status, detail=""):
        def matches():
            (found,) = self.sql("""SELECT status, detail FROM orochi.health() WHERE "check" = 'object store'""")
            print(found)
            return found[0] == status and detail in found[1]
        process.wait_until(matches, 60, f"health() says {status}: {detail}", 0.5)

    def create_words(self, table, rows=3000):
        """A cold table of one stripe, and a query that returns true if it is intact."""
        self.sql(f"SET orochi.row_store_rows = 0; CREATE TABLE {table} USING columnar AS SELECT id, md5(id::text) AS word FROM generate_series(1, {rows}) id")
        self.sql(f"RESET orochi.row_store_rows; SELECT orochi.move_chunk_to_tier('{table}', 'cold')")
        return f"SELECT count(*) = {rows} FROM {table} WHERE word = md5(id::text)"

    def create_wide(self, rows, columns):
        """The cold table `wide`: an indexed key in no order, and columns c0, c1... of 8 incompressible bytes."""
        values = ", ".join(f"hashint8extended(i, {column}) AS c{column}" for column in range(columns))
        self.sql(f"""SET orochi.row_store_rows = 0;
            CREATE TABLE wide USING columnar AS SELECT i, (i::bigint * 7919 % {rows})::int AS id, {values} FROM generate_series(1, {rows}) i;
            CREATE INDEX ON wide (id); CREATE INDEX ON wide (i); ANALYZE wide; RESET orochi.row_store_rows""")
        self.sql("SELECT orochi.move_chunk_to_tier('wide', 'cold')")

    def create_chunks(self, table, chunks, tier="cold"):
        """A hypertable with daily chunks of 1,000 rows."""
        self.sql(f"""CREATE TABLE {table} (at date NOT NULL, id int, word text); SELECT orochi.create_hypertable('{table}', 'at', INTERVAL '1 day');
            INSERT INTO {table} SELECT DATE '2020-01-01' + i / 1000, i, md5(i::text) FROM generate_series(0, {chunks * 1000 - 1}) i""")
        for (chunk,) in self.sql(f"SELECT orochi.show_chunks('{table}')"):
            self.sql(f"SELECT orochi.move_chunk_to_tier('{chunk}', '{tier}')")


@contextlib.contextmanager
def cold_tier(installation, config=None):
    with contextlib.ExitStack() as stack:
        store = ObjectServer()
        stack.callback(store.destroy)
        proxy = stack.enter_context(s3_proxy(store.start()))
        config = {**store.settings(), "orochi.s3_endpoint": proxy.url, "autovacuum": "off", "max_worker_processes": 16, **(config or {})}
        server = Server(installation, name="cold", config=config)
        stack.callback(server.destroy)
        server.init().start().query("CREATE EXTENSION orochi")
        yield ColdTier(server, store, proxy)
        assert not server.disasters()
