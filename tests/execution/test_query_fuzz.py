"""Random queries on random tables, each a plain heap and a table under test: results and errors are the same under every way to execute them.

The tables under test are columnar, heaps with a columnstore index, or heaps under orochi.enable_heap_scan.
On indexed tables with true statistics, the work of both plans is compared too."""

import io
import json
import os
import random
import tempfile
import threading
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness import settings
from harness.querygen import Queries
from harness.querygen_compare import difference
from harness.querygen_condition import parameterised, plain
from harness.querygen_corners import Corners, IndexedCorners
from harness.querygen_heaps import ColumnstoreSchema, HeapSchema
from harness.querygen_readers import FUNCTIONS, READERS, read_first_rows
from harness.querygen_schema import Schema
from harness.querygen_sizes import IndexedColumnarSchema, IndexedColumnstoreSchema, TinyColumnarSchema, TinyColumnstoreSchema
from harness.querygen_subquery import Subqueries
from harness.querygen_work import Work, pairs_visited, plan_nodes, rows_read
from harness.session import Outcome, ok, perform

STREAMS = 2
#: Queries on the columnar side, under all settings.
QUERIES = settings.size(800, 50_000)
PER_SCHEMA = 45
#: Repeats one schema with its queries, as a failure says.
ONLY = os.environ.get("OROCHI_FUZZ_SCHEMA")
_TIMEOUT = "57014"
_OUT_OF_RANGE = "22003"
# Where starting workers costs nothing, the planner starts them anew for each row of a nested loop, which takes seconds.
_PARALLEL = {"parallel_setup_cost": 1, "parallel_tuple_cost": 0, "min_parallel_table_scan_size": 0, "min_parallel_index_scan_size": 0,
             "max_parallel_workers_per_gather": 2}
_PLANS = ("enable_hashagg", "enable_sort", "enable_hashjoin", "enable_nestloop", "enable_mergejoin", "enable_indexscan", "enable_bitmapscan",
          "enable_memoize", "enable_incremental_sort")
#: A hundred times the defaults. The planner ranks its paths as before, but no query is too cheap for Orochi's.
_INFLATED_COSTS = {"seq_page_cost": 100, "random_page_cost": 400, "cpu_tuple_cost": 1, "cpu_index_tuple_cost": 0.5, "cpu_operator_cost": 0.25,
                   "parallel_setup_cost": 100}


class Failure(AssertionError):
    """A query whose results differ."""


class Stream(threading.Thread):
    """A session for each side, and schemas one after the other."""

    schema_type = Schema
    queries_type = Queries
    #: The plan of one in this many queries is inspected.
    plan_interval = 8
    per_schema = PER_SCHEMA

    def __init__(self, server, database, seeds, stop):
        super().__init__(daemon=True)
        self.server, self.database, self.seeds, self.stop = server, database, seeds, stop
        self.counts, self.nodes, self.shapes = Counter(), Counter(), Counter()
        self.notes = []
        self.failure = None
        self.heap = self.other = None

    def run(self):
        try:
            for seed in self.seeds:
                if self.stop.is_set():
                    break
                self._schema(seed)
        except Exception as error:  # pylint: disable=broad-except
            self.failure = f"{type(error).__name__}: {error}"
            self.stop.set()

    # Schemas

    def _connect(self, side, options):
        return self.server.connect(self.database, name=f"{side}_{self.database}", options={"search_path": side, **options})

    def _schema(self, seed):
        schema = self.schema_type(seed)
        options = {"timezone": schema.zone, "statement_timeout": "8s", "extra_float_digits": 1}
        self.heap = self._connect("h", {**options, "max_parallel_workers_per_gather": 0})
        self.other = self._connect("c", options)
        try:
            self._make(schema)
            self._queries(schema, seed)
        finally:
            self.heap.close()
            self.other.close()

    def _make(self, schema):
        ok(self.heap, "DROP SCHEMA IF EXISTS h, c CASCADE")
        ok(self.heap, "CREATE SCHEMA h")
        ok(self.heap, "CREATE SCHEMA c")
        icu = has_icu(self.heap)
        for step in schema.fitting(icu):
            for side, session in (("h", self.heap), ("c", self.other)):
                if step.only not in (None, side):
                    continue
                if step.data is None:
                    ok(session, step.sql)
                else:
                    copy_in(session, step.sql, step.data)

    def _queries(self, schema, seed):
        maker = self.queries_type(schema, f"{seed}/queries")
        queries = [maker.query() for _ in range(self.per_schema)]
        chances = random.Random(f"{seed}/empty")
        expected = [self._expected(query, chances) for query in queries]
        for settings_of_pass in self._passes(random.Random(f"{seed}/settings")):
            perform(self.other, "RESET ALL")
            for name, value in settings_of_pass.items():
                ok(self.other, f"SET {name} = '{value}'")
            for number, (query, outcome) in enumerate(zip(queries, expected)):
                if outcome is not None and not self.stop.is_set():
                    self._check(query, outcome, settings_of_pass, seed, number)
                if number % self.plan_interval == 0 and outcome is not None and not outcome.error:
                    self._plan(query)

    def _passes(self, r):
        return passes(self.other, r)

    # Queries

    def _reference(self, query):
        return perform(self.heap, plain(query.sql()))

    def _execute(self, query):
        return execute(self.other, query)

    def _difference(self, query, expected, found):
        return difference(query, expected, found)

    def _expected(self, query, chances):
        outcome = self._reference(query)
        # No rows show little: conditions are given up one by one until there are some, but not always.
        while outcome.rows == [] and (query.where or query.having) and chances.random() < 0.85:
            parts = query.where or query.having
            parts.pop(chances.randrange(len(parts)))
            outcome = self._reference(query)
        if outcome.error and outcome.error[0] == _TIMEOUT:
            self.counts["too slow for a heap"] += 1
            self.notes.append(f"timeout of a heap: {plain(query.sql())[:1500]}")
            return None
        if outcome.error and outcome.error[0] == _OUT_OF_RANGE and _OUT_OF_RANGE not in query.codes:
            # Arithmetic over sums and extremes of a subquery, whose size the generator does not know.
            self.counts["out of range"] += 1
            return None
        if outcome.error and outcome.error[0] not in query.codes:
            # The generator's fault, not that of the table: the query cannot be executed, or errs where it should not.
            raise Failure(f"{outcome.error}\n{plain(query.sql())}")
        return outcome

    def _check(self, query, expected, settings_of_pass, seed, number):
        found = self._execute(query)
        self.counts["queries"] += 1
        self.shapes[query.shape] += 1
        if found.error and found.error[0] == _TIMEOUT:
            self.counts["timeouts"] += 1
            self.notes.append(f"timeout: {seed} {settings_of_pass} {plain(query.sql())[:1500]}")
            return
        self.counts["errors"] += bool(expected.error)
        self.counts["empty"] += expected.rows == []
        differs = self._difference(query, expected, found)
        if differs:
            raise Failure(self._report(query, differs, settings_of_pass, seed, number))

    def _plan(self, query):
        plan = perform(self.other, f"EXPLAIN (COSTS OFF, FORMAT JSON) {plain(query.sql())}")
        if not plan.error:
            self.counts["plans"] += 1
            self.nodes.update(set(node_names(json.loads(plan.rows[0][0])[0]["Plan"])))

    # Failures

    def _report(self, query, differs, settings_of_pass, seed, number):
        small, small_differs = self._reduced(query, differs)
        explained = perform(self.other, f"EXPLAIN VERBOSE {plain(small.sql())}")
        script = self._script(seed, settings_of_pass, small)
        return "\n".join((
            f"query {number} of OROCHI_FUZZ_SCHEMA={seed}, run as {query.manner()}", f"settings: {settings_of_pass}", plain(query.sql()), differs,
            f"smaller, run as {small.manner()}:", plain(small.sql()), small_differs, *(row[0] for row in explained.rows or []),
            f"all of it for psql: {script}"))

    def _reduced(self, query, differs):
        """The query without the parts that are not needed to see a difference."""
        changed = True
        while changed:
            changed = False
            for candidate in query.smaller():
                found = self._difference(candidate, self._reference(candidate), self._execute(candidate))
                if found:
                    query, differs, changed = candidate, found, True
                    break
        return query, differs

    def _script(self, seed, settings_of_pass, query):
        path = Path(settings.RUN_DIR or tempfile.gettempdir()) / f"query-fuzz-{seed}.sql"
        sets = [f"SET {name} = '{value}';" for name, value in settings_of_pass.items()]
        sql = f"{plain(query.sql())};"
        lines = [self.schema_type(seed).script(has_icu(self.heap)), "SET search_path = h;", sql, "SET search_path = c;", *sets, sql]
        path.write_text("\n".join(lines), encoding="utf-8")
        return path


class SubqueryStream(Stream):
    """Compares decorrelated subqueries with PostgreSQL's subplans."""

    queries_type = Subqueries
    plan_interval = 4

    def _passes(self, r):
        # Otherwise most of these queries would be too cheap to be planned again.
        return [{**chosen, "cpu_tuple_cost": 1} for chosen in passes(self.other, r)[:3]]

    def _plan(self, query):
        plan = perform(self.other, f"EXPLAIN (COSTS OFF) {plain(query.sql())}")
        if not plan.error:
            self.counts["plans"] += 1
            self.nodes["only joins"] += not any("SubPlan" in line for line, in plan.rows)


class HeapStream(Stream):
    """Compares HeapScan with PostgreSQL's scans."""

    schema_type = HeapSchema
    plan_interval = 5

    def _passes(self, r):
        return [{**chosen, "orochi.enable_heap_scan": "on"} for chosen in passes(self.other, r)]

    def _plan(self, query):
        """Executes the plans, to count only the scans that have run."""
        sql = plain(query.sql())
        reference = ok(self.heap, f"EXPLAIN (COSTS OFF) {sql}")
        assert not any("Custom Scan" in line for line, in reference), f"the reference does not use PostgreSQL's plan: {sql}"
        outcome = perform(self.other, f"EXPLAIN (ANALYZE, TIMING OFF, COSTS OFF, FORMAT JSON) {sql}")
        if not outcome.error:
            plan = json.loads(outcome.rows[0][0])[0]["Plan"]
            self.counts["plans"] += 1
            self.nodes.update({*node_names(plan), *heap_scan_traits(plan)})


class ColumnstoreStream(HeapStream):
    schema_type = ColumnstoreSchema

    def _passes(self, r):
        # Without the setting, small tables keep their sequential scans.
        return [{**chosen, "orochi.enable_heap_scan": r.choice(("on", "on", "off"))} for chosen in passes(self.other, r)]

    def _make(self, schema):
        super()._make(schema)
        findings = ok(self.other, """SELECT f.* FROM pg_class c JOIN pg_am a ON a.oid = relam, orochi.columnstore_check(c.oid) f
            WHERE amname = 'columnstore' AND relkind = 'i'""")
        assert not findings, f"OROCHI_FUZZ_SCHEMA={schema.seed}: {findings[:5]}"


class CornerStream(Stream):
    """CASE, set operations, LATERAL joins and readers that stop early, on tiny tables that look expensive."""

    queries_type = Corners
    plan_interval = 5
    per_schema = 100

    def _passes(self, r):
        serial, *others = passes(self.other, r)[:3]
        return [{**serial, **_INFLATED_COSTS}, {**r.choice(others), **_INFLATED_COSTS, "orochi.enable_heap_scan": "on"}]

    def _reference(self, query):
        return execute(self.heap, query)

    def _plan(self, query):
        cursor = "DECLARE f CURSOR FOR " if query.mode in ("cursor", "fetch") else ""
        explain = f"EXPLAIN (COSTS OFF, FORMAT JSON) {cursor}{plain(query.sql())}"
        reference = list(plan_nodes(ok(self.heap, explain)))
        assert not any("Custom Plan Provider" in node for node in reference), f"the reference does not use PostgreSQL's plan: {explain}"
        nodes = list(plan_nodes(ok(self.other, explain)))
        providers = {node["Custom Plan Provider"] for node in nodes if "Custom Plan Provider" in node}
        self.counts["plans"] += 1
        self.nodes.update(providers)
        self.nodes["Orochi's"] += bool(providers)
        self.nodes["vectorized"] += any(provider.startswith("Vector") for provider in providers)
        self.nodes["decorrelated"] += count_subplans(nodes) < count_subplans(reference)


class TinyColumnstoreStream(CornerStream):
    schema_type = TinyColumnstoreSchema


class TinyColumnarStream(CornerStream):
    schema_type = TinyColumnarSchema


@dataclass
class Measured(Outcome):
    rows_read: int = 0


class WorkStream(CornerStream):
    """With true statistics and default costs, also fails if our plan does far more work than PostgreSQL's."""

    queries_type = IndexedCorners
    plan_interval = 2
    per_schema = 150

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.tables = []
        self.known_failures = set()

    def _make(self, schema):
        super()._make(schema)
        self.tables = schema.tables

    def _passes(self, r):
        # A worker reports its counters only when it exits.
        return [{"max_parallel_workers_per_gather": 0}]

    def _reference(self, query):
        return self._measure(self.heap, query)

    def _execute(self, query):
        return self._measure(self.other, query)

    def _measure(self, session, query):
        before = rows_read(session)
        outcome = execute(session, query)
        return Measured(**vars(outcome), rows_read=rows_read(session) - before)

    def _pairs(self, session, query):
        """EXPLAIN would not stop where a reader does, so only the rows that those read are counted."""
        if query.mode in READERS:
            return 0
        outcome = execute(session, query, "EXPLAIN (ANALYZE, TIMING OFF, COSTS OFF, FORMAT JSON) ")
        assert not outcome.error, f"{plain(query.sql())}: {outcome}"
        return pairs_visited(plan_nodes(outcome.rows), self.tables)

    def _difference(self, query, expected, found):
        differs = difference(query, expected, found)
        if differs or expected.error:
            return differs
        work = Work(found.rows_read, self._pairs(self.other, query))
        # Mostly the reference need not run again.
        if not work.far_exceeds(Work(expected.rows_read)):
            return None
        reference = Work(expected.rows_read, self._pairs(self.heap, query))
        if not work.far_exceeds(reference):
            return None
        if reason := self._known_failure(query, work):
            self.known_failures.add(reason)
            self.notes.append(f"{work} instead of {reference}, run as {query.manner()}: {plain(query.sql())[:1500]}")
            return None
        return f"heap:  {reference}\nother: {work}"

    def _known_failure(self, query, work):
        """The reason, if such excess work is an expected failure."""
        if query.mode in FUNCTIONS:
            return "a function that stops reading without a LIMIT can get a plan that reads all rows first"
        return None


class ColumnstoreWorkStream(WorkStream):
    schema_type = IndexedColumnstoreSchema


class ColumnarWorkStream(WorkStream):
    schema_type = IndexedColumnarSchema

    def _known_failure(self, query, work):
        # Visiting many more pairs than rows is still a failure.
        if work.pairs <= 10 * work.rows_read:
            return "on columnar tables, a vectorized scan can replace a plan that follows a B-tree or stops early"
        return None


def count_subplans(nodes):
    return sum(node.get("Parent Relationship") == "SubPlan" for node in nodes)


def heap_scan_traits(plan):
    """What the vectorized scans of heaps in an executed plan have done."""
    if plan.get("Custom Plan Provider") in ("HeapScan", "ColumnstoreScan") and plan["Actual Loops"]:
        yield "scans in batches"
        if plan["Parallel Aware"]:
            yield "scans in parallel"
        if plan.get("Stripes Read"):
            yield "reads stripes"
            if plan["Blocks from Stripes"] != "100%":
                yield "reads stripes and blocks"
    for child in plan.get("Plans", ()):
        yield from heap_scan_traits(child)


def has_icu(session):
    """Whether the server has the collation of a language."""
    return bool(ok(session, "SELECT 1 FROM pg_collation WHERE collname = 'und-x-icu'"))


def copy_in(session, sql, data):
    """COPY FROM STDIN."""
    with session.cursor() as cursor:
        cursor.copy_expert(sql, io.StringIO(data))


def node_names(plan):
    """Names of the nodes of a plan; custom scans by their own."""
    yield plan.get("Custom Plan Provider") and f"Custom Scan ({plan['Custom Plan Provider']})" or plan["Node Type"]
    for child in plan.get("Plans", ()):
        yield from node_names(child)


def passes(session, r):
    """The ways to execute queries, as settings: one process, parallel, little memory, and further ones so that every SIMD level has its turn."""
    known = {name: values for name, values in ok(session, "SELECT name, array_to_string(enumvals, ',') FROM pg_settings")}
    levels = (known.get("orochi.simd_level") or "").split(",")
    r.shuffle(levels)
    serial = {"max_parallel_workers_per_gather": 0}
    forced = {name: "off" for name in r.sample(_PLANS, r.choice((0, 0, 1, 2, 3)))}
    if {"enable_hashjoin", "enable_mergejoin"} <= forced.keys():
        del forced["enable_hashjoin"]
    made = [dict(serial), {**_PARALLEL, **forced}, {"work_mem": "64kB", "hash_mem_multiplier": 1, **r.choice((serial, _PARALLEL))}]
    made += [dict(r.choice((serial, _PARALLEL))) for _ in levels[3:]]
    for number, chosen in enumerate(made):
        if "orochi.simd_level" in known:
            chosen["orochi.simd_level"] = levels[number % len(levels)]
        if "orochi.enable_vectorized_execution" in known:
            chosen["orochi.enable_vectorized_execution"] = "on"
    return made


def execute(session, query, explain=""):
    """Runs a query in its mode. `explain` precedes the statement, unless a cursor or a function reads it."""
    sql = query.sql()
    if query.mode in READERS:
        return read_first_rows(session, query.mode, plain(sql), query.fetched)
    if query.mode in ("generic", "custom"):
        text, types, values = parameterised(sql)
        if values:
            # On a machine that stands still for a while even DEALLOCATE may be cancelled.
            perform(session, "DEALLOCATE ALL")
            perform(session, f"SET plan_cache_mode = force_{query.mode}_plan")
            prepared = perform(session, f"PREPARE q ({', '.join(types)}) AS {text}")
            return prepared if prepared.error else perform(session, f"{explain}EXECUTE q ({', '.join(values)})")
    if query.mode in ("cursor", "scroll"):
        return _through_cursor(session, plain(sql), "SCROLL " if query.mode == "scroll" else "")
    return perform(session, explain + plain(sql))


def _through_cursor(session, sql, scroll):
    rows, outcome = [], None
    perform(session, "BEGIN")
    try:
        backward = ("FETCH BACKWARD 2 FROM f", "MOVE ABSOLUTE 3 IN f") if scroll else ()
        for statement in (f"DECLARE f {scroll}CURSOR FOR {sql}", "FETCH 3 FROM f", *backward, "FETCH 1000 FROM f", "FETCH ALL FROM f"):
            outcome = perform(session, statement)
            if outcome.error:
                return outcome
            rows += outcome.rows if outcome.rows and "BACKWARD" not in statement else []
        return Outcome(outcome.status, rows)
    finally:
        perform(session, "ROLLBACK")


@pytest.mark.once
def test_random_queries(make_server):
    report(run_streams(make_server, Stream, schema_seeds(QUERIES)))


@pytest.mark.once
@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
@pytest.mark.parametrize("length", ["short", pytest.param("long", marks=pytest.mark.slow)])
def test_columnstore_index(make_server, length):
    """The short run always has the same schemas: among so few random ones, the shares of plans would vary too much."""
    seeds = ["columnstore.0", "columnstore.1"] if length == "short" and not ONLY else schema_seeds(2 * QUERIES, "columnstore.")
    streams = run_streams(make_server, ColumnstoreStream, seeds)
    report(streams)
    check_shares(streams, {"scans in batches": 0.5, "scans in parallel": 0.05, "reads stripes": 0.4, "reads stripes and blocks": 0.2})


@pytest.mark.once
@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
@pytest.mark.slow
def test_heap_scan(make_server):
    streams = run_streams(make_server, HeapStream, schema_seeds(2 * QUERIES, "heap."))
    report(streams)
    check_shares(streams, {"scans in batches": 0.25, "scans in parallel": 0.02})


@pytest.mark.once
@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
@pytest.mark.slow
def test_subqueries(make_server):
    streams = run_streams(make_server, SubqueryStream, schema_seeds(QUERIES, "subqueries."))
    report(streams)
    check_shares(streams, {"only joins": 0.2})


@pytest.mark.once
@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
@pytest.mark.slow(unless="short")
@pytest.mark.parametrize("kind", ["short", "columnstore", "columnar"])
def test_corners(make_server, kind):
    """The short run always has the same schema, of heaps with a columnstore index."""
    stream_type = TinyColumnarStream if kind == "columnar" else TinyColumnstoreStream
    seeds = ["1.corners.9"] if kind == "short" and not ONLY else schema_seeds(2 * QUERIES, "corners.", 2 * stream_type.per_schema)
    streams = run_streams(make_server, stream_type, seeds)
    report(streams)
    check_shares(streams, {"Orochi's": 0.5, "vectorized": 0.25, "decorrelated": 0.02})


@pytest.mark.once
@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
@pytest.mark.slow
@pytest.mark.parametrize("stream_type", [ColumnstoreWorkStream, ColumnarWorkStream], ids=["columnstore", "columnar"])
def test_work(make_server, stream_type):
    streams = run_streams(make_server, stream_type, schema_seeds(QUERIES // 2, "work.", stream_type.per_schema))
    report(streams)
    check_shares(streams, {"Orochi's": 0.15, "vectorized": 0.1})
    if reasons := {reason for stream in streams for reason in stream.known_failures}:
        pytest.xfail("; ".join(sorted(reasons)))


def schema_seeds(queries, prefix="", per_schema=3 * PER_SCHEMA):
    return [ONLY] if ONLY else [f"{settings.SEED}.{prefix}{number}" for number in range(-(-queries // per_schema))]


def run_streams(make_server, stream_type, seeds):
    """Nothing happens in the background, so that a seed gives the same stripes again."""
    quiet = {"autovacuum": "off", "max_worker_processes": "16", "max_parallel_workers": "8", "jit": "off"}
    if settings.COLUMNAR:
        quiet["orochi.mover_enabled"] = "off"
        quiet["orochi.columnstore_maintenance_enabled"] = "off"
    server = make_server(config=quiet, name="fuzz")
    stop = threading.Event()
    streams = []
    for number in range(min(STREAMS, len(seeds))):
        server.create_database(f"fuzz_{number}")
        streams.append(stream_type(server, f"fuzz_{number}", seeds[number::STREAMS], stop))
    for stream in streams:
        stream.start()
    for stream in streams:
        stream.join()
    return streams


def check_shares(streams, least):
    """Equal results show nothing unless enough plans use the scans under test."""
    if ONLY:
        return
    plans = sum(stream.counts["plans"] for stream in streams)
    for trait, share in least.items():
        assert sum(stream.nodes[trait] for stream in streams) >= share * plans > 0, trait


def report(streams):
    """Prints what was done, and judges it."""
    counts, nodes, shapes = (sum((getattr(stream, name) for stream in streams), Counter()) for name in ("counts", "nodes", "shapes"))
    queries = max(1, counts["queries"])
    print(f"\n{queries} queries, errors {counts['errors'] / queries:.1%}, empty results {counts['empty'] / queries:.1%}, "
          f"timeouts {counts['timeouts']}, too slow for a heap {counts['too slow for a heap']}")
    print(f"shapes: {dict(shapes.most_common())}\nof {counts['plans']} plans: {dict(nodes.most_common())}")
    for note in [note for stream in streams for note in stream.notes][:10]:
        print(note)
    failures = [stream.failure for stream in streams if stream.failure]
    assert not failures, f"OROCHI_SEED={settings.SEED}\n" + "\n\n".join(failures)
    assert counts["errors"] <= 0.15 * queries
    if not ONLY:
        assert counts["empty"] <= 0.3 * queries and counts["timeouts"] <= 0.01 * queries
