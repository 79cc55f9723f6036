"""Executes the steps of a file in their sessions."""

from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing

from psycopg2.extensions import TRANSACTION_STATUS_IDLE
from psycopg2.extensions import connection as Connection

from ..process import wait_until
from ..server import Server
from .parser import Step
from .results import Result, execute

_LOCK_WAITERS = """SELECT count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND wait_event_type = 'Lock'"""


class NotApplicable(Exception):
    """The file's tables cannot be of a kind."""


class Hooks:
    """What a kind of table does between the statements of a file."""

    #: Settings of the file's sessions.
    options: dict[str, str] = {}

    def after_creation(self, session: Connection, step: Step) -> None:
        """Called after a statement that may have created tables, in its session and transaction."""

    def after_statement(self, maintenance: Connection, is_idle: bool) -> None:
        """Called with a session that the file does not use. `is_idle` says that the file has no open transaction."""


class Execution:
    def __init__(self, servers: list[Server], database: str, hooks: Hooks) -> None:
        #: New sessions use them in turn.
        self.servers = servers
        self.database = database
        self.hooks = hooks
        #: By the index of the step. Complete up to the statement that raised NotApplicable.
        self.results: dict[int, Result] = {}
        self.sessions: dict[str, Connection] = {}
        self.current = "a"
        self.next_must_block = False
        self.blocked: dict[str, tuple[int, Future[Result]]] = {}
        self.threads = ThreadPoolExecutor(16)

    def run(self, steps: list[Step]) -> None:
        options = {"lock_timeout": "300ms", "statement_timeout": "60s"}
        try:
            with closing(self.servers[0].connect(self.database, name="maintenance", options=options)) as maintenance:
                for index, step in enumerate(steps):
                    if step.text.startswith("\\"):
                        self._run_command(step)
                    elif self.next_must_block:
                        self._start_blocked(index, step)
                    else:
                        self._run_statement(index, step, maintenance)
                assert not self.blocked, f"no \\wait for the sessions {list(self.blocked)}"
                if self._is_idle():
                    # A function may have created tables.
                    self.hooks.after_creation(maintenance, Step(0, ""))
        finally:
            self._close()

    def _close(self) -> None:
        for name in self.blocked:
            self.sessions[name].cancel()
        self.threads.shutdown()
        for session in self.sessions.values():
            session.close()

    def _session(self) -> Connection:
        assert self.current not in self.blocked, f"session {self.current} is blocked, and needs a \\wait"
        if self.current not in self.sessions:
            server = self.servers[len(self.sessions) % len(self.servers)]
            self.sessions[self.current] = server.connect(self.database, name=self.current, options={"statement_timeout": "60s", **self.hooks.options})
        return self.sessions[self.current]

    def _is_idle(self) -> bool:
        return not self.blocked and all(session.info.transaction_status == TRANSACTION_STATUS_IDLE for session in self.sessions.values())

    def _run_command(self, step: Step) -> None:
        command, _, name = step.text.partition(" ")
        if command == "\\on":
            self.current = name
        elif command == "\\bg":
            self.next_must_block = True
        elif command == "\\close":
            self.sessions.pop(name).close()
        else:
            index, future = self.blocked[name]
            self.results[index] = future.result(60)
            del self.blocked[name]

    def _run_statement(self, index: int, step: Step, maintenance: Connection) -> None:
        session = self._session()
        result = execute(session, step)
        self.results[index] = result
        # CREATE TABLE AS and SELECT INTO have the tag SELECT, but return no columns.
        if result.tag.startswith(("CREATE TABLE", "CREATE SCHEMA", "DO", "CALL", "SELECT")) and not result.columns:
            self.hooks.after_creation(session, step)
        self.hooks.after_statement(maintenance, self._is_idle())

    def _start_blocked(self, index: int, step: Step) -> None:
        self.next_must_block = False
        future = self.threads.submit(execute, self._session(), step)
        self.blocked[self.current] = (index, future)
        wait_until(lambda: future.done() or self._all_wait_for_locks(), 20, f"line {step.line} blocks")
        assert not future.done(), f"line {step.line}: {step.text}\nshould have blocked, but returned {future.result().summary()}"

    def _all_wait_for_locks(self) -> bool:
        """Counts on all servers, because a statement may wait on another node than its coordinator."""
        waiters = sum(int(server.scalar(_LOCK_WAITERS, database=self.database)) for server in self.servers)
        return waiters >= sum(not future.done() for _, future in self.blocked.values())
