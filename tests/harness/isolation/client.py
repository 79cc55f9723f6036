"""A connection that records its transactions."""

import psycopg2

from .history import ABORTED, COMMITTED, READ_COMMITTED, Statement

CONNECTION_LOST = "08---"
_OUTCOME_UNKNOWN = (CONNECTION_LOST, "08007", "40003")
_PREPARED_SHARE, _GENERIC_PLAN_SHARE = 0.9, 0.8


class Client:
    """Workloads call `execute` and `execute_last`. BEGIN and COMMIT are implied."""

    def __init__(self, dsn, node, random, clock):
        self.random, self.clock = random, clock
        plans = "force_generic_plan" if random.random() < _GENERIC_PLAN_SHARE else "auto"
        self.connection = psycopg2.connect(dsn, options=f"-c statement_timeout=60s -c plan_cache_mode={plans}")
        self.connection.autocommit = True
        self.name = f"node {node} (port {self.connection.info.port}, pid {self.connection.info.backend_pid}, {plans})"
        self.transaction = None
        self._cursor, self._prepared = self.connection.cursor(), {}
        self._in_block = self._is_committing = False

    def close(self):
        self.connection.close()

    def run(self, transaction, action):
        """Closes the connection if the outcome is unknown, because session order ends there."""
        self.transaction, self._in_block, self._is_committing = transaction, False, False
        try:
            action(self)
            if self._in_block:
                self._is_committing = True
                self._send("COMMIT")
            transaction.outcome = COMMITTED
        except psycopg2.Error as error:
            transaction.error = error.pgcode or CONNECTION_LOST, str(error).strip()
            is_lost = self.connection.closed or transaction.error[0] in _OUTCOME_UNKNOWN
            if not (is_lost and self._is_committing):
                transaction.outcome = ABORTED
            if is_lost or error.pgcode in ("57P03", "25006"):
                self.close()
        transaction.ended = self.clock()
        if not self.connection.closed and self.connection.info.transaction_status:
            self._cursor.execute("ROLLBACK")

    def execute(self, sql, *parameters):
        """Returns the rows. The parameters are integers."""
        begin = "" if self._in_block else f"BEGIN ISOLATION LEVEL {self.transaction.level}; "
        if begin and self.transaction.is_read_only and self.random.random() < 0.5:
            begin = begin.replace(";", " READ ONLY;")
        self._in_block = True
        return self._send(sql, parameters, begin)

    def execute_last(self, sql, *parameters):
        """Uses autocommit if this is the only statement of a READ COMMITTED transaction."""
        if self._in_block or self.transaction.level != READ_COMMITTED:
            return self.execute(sql, *parameters)
        self._is_committing = True
        return self._send(sql, parameters)

    def note(self, *facts):
        self.transaction.facts.extend(facts)

    def expect(self, condition, violation):
        if not condition:
            self.transaction.violations.append(violation)

    def _send(self, sql, parameters=(), begin=""):
        is_prepared = sql.startswith(("SELECT", "INSERT", "UPDATE", "DELETE")) and self.random.random() < _PREPARED_SHARE
        statement = Statement(begin + sql, parameters, is_prepared, self.clock())
        self.transaction.statements.append(statement)
        try:
            self._cursor.execute(begin + (self._prepare(sql, len(parameters)) if is_prepared else sql) % parameters)
        finally:
            statement.ended = self.clock()
        statement.rows = self._cursor.fetchall() if self._cursor.description else None
        return statement.rows

    def _prepare(self, sql, count):
        if sql not in self._prepared:
            name = f"statement_{len(self._prepared)}"
            self._cursor.execute(f"PREPARE {name} AS " + sql % tuple(f"${number + 1}" for number in range(count)))
            self._prepared[sql] = f"EXECUTE {name}" + (f"({', '.join(['%s'] * count)})" if count else "")
        return self._prepared[sql]
