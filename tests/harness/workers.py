"""Set-up for tests of maintenance workers."""


def let_idle_workers_rest(server):
    """The last worker of a server never exits, so this keeps another database's busy."""
    server.create_database("busy")
    server.query("CREATE PROCEDURE nothing(int, jsonb) LANGUAGE sql AS ''; SELECT orochi.add_job('nothing', '15 seconds')", database="busy")
