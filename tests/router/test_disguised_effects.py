"""Random chains of objects hide an effect, and another session redefines them. A cluster gives the result of one server, or refuses.

`-s` prints the counts. Each case has its own seed, which `OROCHI_CASE` selects.
"""

import os
import random
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from harness import process, settings
from harness.server import Server
from harness.session import ok, perform
from router import disguises

pytestmark = pytest.mark.slow

CASES = settings.size(25, 150)
REFUSALS = {"0A000", "40001"}
#: The same DDL then works on one server.
STAND_INS = """CREATE SCHEMA orochi; CREATE ROLE router_user;
    CREATE FUNCTION orochi.create_reference_table(regclass) RETURNS void LANGUAGE sql AS '';
    CREATE FUNCTION orochi.create_distributed_table(regclass, text, int) RETURNS void LANGUAGE sql AS '';
    CREATE FUNCTION orochi.create_distributed_function(regprocedure, text, regclass) RETURNS void LANGUAGE sql AS ''"""
BASE = f"""
    CREATE SCHEMA base; GRANT USAGE ON SCHEMA base TO PUBLIC; SET search_path = base;
    CREATE TABLE stock AS SELECT generate_series(1, {disguises.NEUTRAL}) AS k, 1 AS v;
    CREATE TABLE counted AS TABLE stock; CREATE TABLE hooked AS TABLE stock; CREATE TABLE log (k int, n bigint); CREATE TABLE gate ();
    SELECT orochi.create_distributed_table(t, 'k', 6) FROM unnest('{{stock, counted, hooked, log}}'::regclass[]) t;
    GRANT ALL ON ALL TABLES IN SCHEMA base TO PUBLIC;
    CREATE OPERATOR ?? (RIGHTARG = text, FUNCTION = current_setting);
    CREATE FUNCTION add_to_log() RETURNS bigint LANGUAGE sql AS 'INSERT INTO log SELECT count(*) FROM log RETURNING k + 1';
    CREATE FUNCTION count_by_statement() RETURNS bigint LANGUAGE plpgsql AS $$BEGIN
        IF current_setting('app.n') = '1' THEN SET LOCAL app.n = 2; ELSE SET LOCAL "app".n TO 1; END IF; RETURN current_setting('app.n'); END$$;
    CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        PERFORM set_config('app.n', (current_setting('app.n')::int + 1)::text, true); RETURN NEW; END$$;
    CREATE TRIGGER count_row BEFORE UPDATE ON counted FOR EACH ROW EXECUTE FUNCTION count_row();
    CREATE FUNCTION pass_gate(i int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN IF i = 2 THEN PERFORM FROM gate; END IF; RETURN i; END'"""
#: Another language, as far as Orochi can tell.
LANGUAGE = "CREATE TRUSTED LANGUAGE other HANDLER plpgsql_call_handler"

#: No result depends on the order of the rows. `{rows}` selects one row or all.
STABLE_USES = [
    "SELECT {e} FROM stock WHERE {rows}",
    "SELECT count(*) FROM stock WHERE k = {e} AND $1 > 0",
    "INSERT INTO log SELECT k, {e} FROM stock WHERE {rows} RETURNING n",
    "UPDATE counted SET v = v WHERE {rows} RETURNING {e}",
    "WITH u AS (UPDATE counted SET v = 5 WHERE {rows} RETURNING k) SELECT {e} FROM (TABLE u ORDER BY 1 OFFSET 0) s",
]
VOLATILE_USES = [
    "SELECT {e}, current_setting('app.n') FROM stock WHERE {rows}",
    "UPDATE stock SET v = {e} WHERE {rows} RETURNING v, current_setting('app.n')",
    "DELETE FROM stock WHERE {rows} RETURNING {e}, current_setting('app.n')",
    "INSERT INTO hooked SELECT k, {e} FROM stock WHERE {rows} RETURNING v, current_setting('app.n')",
    "WITH u AS (UPDATE stock SET v = {e} WHERE {rows} RETURNING v) SELECT v, current_setting('app.n') FROM (TABLE u ORDER BY 1 OFFSET 0) s",
    "UPDATE hooked SET v = 0 WHERE {rows} RETURNING v, current_setting('app.n')",
    "SELECT delegated($1), current_setting('app.n')",
]
#: Both are evaluated before and after a commit of another session.
CURSOR = "SELECT {e} FROM generate_series(1, 2)"
GATED = "SELECT pass_gate(i), {e} FROM generate_series(1, 2) i WHERE $1 > 0"
USES = {"read": [*STABLE_USES, "UPDATE stock SET v = v + {e} WHERE {rows} RETURNING v", *[CURSOR, GATED] * 4], "setting": STABLE_USES,
        "change": VOLATILE_USES, "write": VOLATILE_USES}
#: What a statement needs that contains this word.
CALLERS = {
    "UPDATE hooked": """CREATE FUNCTION hook() RETURNS trigger LANGUAGE plpgsql AS $body$BEGIN NEW.v := {e}; RETURN NEW; END$body$;
        CREATE TRIGGER hook BEFORE UPDATE ON hooked FOR EACH ROW EXECUTE FUNCTION hook()""",
    "delegated": """CREATE FUNCTION delegated(k int) RETURNS bigint LANGUAGE plpgsql AS $body$BEGIN RETURN {e}; END$body$;
        SELECT orochi.create_distributed_function('delegated(int)', 'k', 'stock')""",
}
TRACES = "SELECT current_setting('app.n'), (SELECT count(*) FROM log)"


class Side:
    """One server or a cluster, with a client, and other sessions on each node."""

    def __init__(self, stack, servers, database):
        def connect(server):
            return stack.enter_context(closing(server.connect(database, options={"search_path": "hidden,base", "statement_timeout": "60s"})))

        self.client, self.gatekeeper = connect(servers[0]), connect(servers[0])
        self.others = [connect(servers[node % len(servers)]) for node in range(3)]
        self.pool = stack.enter_context(ThreadPoolExecutor(1))
        self.is_reference = len(servers) == 1
        ok(self.client, "SET ROLE router_user")

    def run(self, sql, during=None):
        """`during` runs while the statement is open."""
        # PostgreSQL's cached plans keep the value of an IMMUTABLE call after the function has been replaced.
        if self.is_reference:
            ok(self.client, "DISCARD PLANS")
        ok(self.client, "BEGIN; SET LOCAL app.n = 3")
        if during is None:
            outcomes = [perform(self.client, sql)]
        elif sql.startswith("DECLARE"):
            outcomes = [perform(self.client, f"{sql}; FETCH two")]
            during()
            # A lock on a new table makes the session notice DDL.
            outcomes += [] if outcomes[0].error else [perform(self.client, "SELECT FROM pg_am; FETCH two")]
        else:
            outcomes = [self.run_until_gate(sql, during)]
        outcomes += [] if outcomes[-1].error else [perform(self.client, TRACES)]
        ok(self.client, "ROLLBACK")
        return outcomes[-1].error or [(outcome.status, sorted(map(repr, outcome.rows))) for outcome in outcomes]

    def run_until_gate(self, sql, during):
        ok(self.gatekeeper, "BEGIN; LOCK gate")
        outcome = self.pool.submit(perform, self.client, sql)
        waiter = "SELECT FROM pg_locks WHERE relation = 'gate'::regclass AND NOT granted"
        process.wait_until(lambda: outcome.done() or ok(self.gatekeeper, waiter), 60, "the statement waits", interval=0.005)
        during()
        ok(self.gatekeeper, "ROLLBACK")
        return outcome.result()


class Case:
    def __init__(self, effect, seed):
        rng = random.Random(seed)
        self.chain = disguises.generate(rng, disguises.EFFECTS[effect], rng.randint(1, 4))
        # A session of one server keeps the old body of an SQL function that it has inlined into a domain constraint, until any constraint changes.
        replaces_sql_function = re.match("CREATE OR REPLACE FUNCTION .*(LANGUAGE sql|BEGIN ATOMIC)", self.chain.connection)
        if replaces_sql_function and {"domain", "checked_variable"} & set(self.chain.disguises):
            self.chain.connection += "; CREATE DOMAIN reloads_constraints AS int CHECK (true)"
        self.use = rng.choice(USES[effect])
        self.statement = self.use.format(e=self.chain.expression, rows=rng.choice(["k = $1", "$1 > 0"]))
        self.setup = self.chain.setup + [ddl.format(e=self.chain.expression) for word, ddl in CALLERS.items() if word in self.use]
        self.is_prepared = self.use != CURSOR and rng.random() < 0.6
        self.plan_cache_mode = rng.choice(["force_generic_plan", "force_generic_plan", "auto"])
        self.keys = [rng.randint(1, disguises.NEUTRAL) for _ in range(4)]
        self.ddl_node = rng.randrange(3)
        # Other DDL would wait for the open statement.
        self.redefines_meanwhile = self.use in (CURSOR, GATED) and self.chain.connection.startswith("CREATE OR REPLACE FUNCTION") and rng.random() < 0.4

    def __str__(self):
        return "\n".join([*self.setup, f"-- later, on node {self.ddl_node + 1}:", self.chain.connection,
                          f"-- {self.chain.disguises}, prepared: {self.is_prepared}, {self.plan_cache_mode}, keys {self.keys}", self.statement])

    def execute(self, side, key, ddl=""):
        sql = f"EXECUTE q ({key})" if self.is_prepared else self.statement.replace("$1", str(key))
        if self.use not in (CURSOR, GATED):
            return side.run(sql)
        other = side.others[self.ddl_node]
        result = side.run(f"DECLARE two CURSOR FOR {sql}" if self.use == CURSOR else sql, lambda: ok(other, f"UPDATE stock SET v = 2; {ddl}"))
        ok(other, "UPDATE stock SET v = 1")
        return result

    def results(self, side):
        """The error of its setup, or the results of the statement before and after the redefinition."""
        ok(side.others[0], "DROP SCHEMA IF EXISTS hidden CASCADE; CREATE SCHEMA hidden; GRANT USAGE ON SCHEMA hidden TO PUBLIC")
        created = perform(side.others[0], ";\n".join([*self.setup, "GRANT ALL ON ALL TABLES IN SCHEMA hidden TO PUBLIC"]))
        if created.error:
            return [created.error]
        ok(side.client, f"DEALLOCATE ALL; SET plan_cache_mode = {self.plan_cache_mode}")
        if self.is_prepared:
            ok(side.client, f"PREPARE q (int) AS {self.statement}")
        found = [self.execute(side, self.keys[0])]
        if self.redefines_meanwhile:
            found.append(self.execute(side, self.keys[1], self.chain.connection))
        elif error := perform(side.others[self.ddl_node], self.chain.connection).error:
            return [*found, error]
        return found + [self.execute(side, key) for key in (self.keys[0], *self.keys[2:])]


@pytest.fixture(scope="module")
def sides(installation, running_cluster, tenants):
    with ExitStack() as stack:
        single = Server(installation, preload="", name="single")
        stack.callback(single.destroy)
        single.init().start().query(f"{STAND_INS}; {BASE}; {LANGUAGE}")
        running_cluster.query(f"{BASE}; {LANGUAGE}")
        stack.callback(running_cluster.query, "DROP SCHEMA IF EXISTS hidden, base CASCADE; DROP LANGUAGE other")
        yield Side(stack, [single], "postgres"), Side(stack, running_cluster.servers, running_cluster.database)


@pytest.mark.parametrize("effect", disguises.EFFECTS)
def test_result_of_one_server_or_refusal(cluster, sides, effect):
    counts, differences = Counter(), []
    seeds = [os.environ["OROCHI_CASE"]] if "OROCHI_CASE" in os.environ else [f"{settings.SEED}-{number}" for number in range(CASES)]
    for seed in seeds:
        case = Case(effect, f"{effect}-{seed}")
        expected, found = (case.results(side) for side in sides)
        assert not [result for result in expected if isinstance(result, tuple)], f"case {seed} fails on one server:\n{case}"
        for number, (wanted, result) in enumerate(zip(expected, found, strict=False)):
            if result == wanted:
                counts["equal"] += 1
            elif isinstance(result, tuple) and result[0] in REFUSALS:
                counts[f"refused with {result[0]}"] += 1
                print(f"case {seed} is refused: {result[2]}")
            else:
                differences.append(f"case {seed}, execution {number}:\n{case}\n-- found    {result}\n-- expected {wanted}\n")
                break
    print(f"\n{effect}: {len(seeds)} cases, {len(differences)} wrong; executions: {dict(counts)}")
    assert not differences, "\n".join(differences)
    assert counts["equal"] >= 0.8 * counts.total()


@pytest.mark.parametrize("constraint", ["count_by_statement() > 0", "set_config('app.n', (current_setting('app.n')::int + 1)::text, true) <> ''"])
@pytest.mark.parametrize("cast", ["0::counting", "v::counting", "('{0}'::int[]::counting[])[1]", "0::nested"])
def test_domain_constraint_changes_a_setting_that_the_query_reads(sides, constraint, cast):
    results = []
    for side in sides:
        ok(side.others[0], f"""DROP SCHEMA IF EXISTS hidden CASCADE; CREATE SCHEMA hidden; GRANT USAGE ON SCHEMA hidden TO PUBLIC;
            CREATE DOMAIN counting AS int CHECK ({constraint}); CREATE DOMAIN nested AS int CHECK (VALUE::counting = 0)""")
        filters = [f"k = {key}" for key in range(1, 7)] + ["true"]
        results.append([side.run(f"SELECT {cast}, current_setting('app.n') FROM stock WHERE {rows}") for rows in filters])
    assert results[1] == results[0]


@pytest.mark.xfail(strict=True, reason="a writable CTE finishes before its first row is read; PostgreSQL interleaves them, but promises no order")
def test_query_reads_a_setting_while_its_cte_changes_it(sides):
    sql = "WITH u AS (UPDATE counted SET v = 5 RETURNING k) SELECT current_setting('app.n') FROM u"
    assert sides[1].run(sql) == sides[0].run(sql)
