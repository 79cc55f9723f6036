"""One node with a standby and a witness."""

from contextlib import closing, suppress

import psycopg2

from . import process
from .machines import CONFIG, create_standby
from .server import Server
from .session import perform


def attempt(server, sql):
    with closing(server.connect(name="'orochi admin'")) as session:
        return perform(session, sql)


def await_true(server, sql):
    def holds():
        with suppress(psycopg2.OperationalError):
            return attempt(server, sql).rows == [("t",)]
    process.wait_until(holds, 90, sql, 0.1)


def await_status(server, condition):
    await_true(server, f"SELECT {condition} FROM orochi.replication_status() WHERE role = 'primary'")


def configure(server, config):
    server.configure(config)
    server.reload()


def create_trio(installation, copies, config):
    """The primary has an empty table t. The standby is not started."""
    copies.extend(Server(installation, {**CONFIG, **config, "orochi.machine": name}, name=name) for name in "abc")
    primary, standby, witness = copies
    witness.config["archive_mode"] = "off"
    for server in (primary, witness):
        server.init().start().query("CREATE EXTENSION orochi")
    primary.query("CREATE TABLE t (id int)")
    primary.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
    return primary, create_standby(primary, standby), witness


def start_standby(trio):
    trio[1].start()
    for server in trio:
        await_status(server, "failover_safe")
    return trio
