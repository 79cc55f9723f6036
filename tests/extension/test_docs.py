"""The documentation: its SQL runs and prints what the pages show, its links resolve, and its lists of settings and functions are complete."""

import functools
import itertools
import re
from collections import Counter

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.docs import ADDRESS, ROOT, blocks, run, shows, shows_command
from harness.machines import Machines

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the documentation is about columnar tables")

PAGES = [*sorted(ROOT.glob("*.md")), ROOT / "tests/README.md", ROOT / "benches/README.md", *sorted((ROOT / "docs").rglob("*.md"))]
EXAMPLES = {page: [block for block in blocks(page) if "not run" not in block.marks] for page in PAGES}


def parameters(chosen):
    """A test for each page that has blocks. File names alone are not unique."""
    return [pytest.param(page, some, id=str(page.relative_to(ROOT)).removeprefix("docs/")) for page, some in chosen.items() if some]


def on_one_server(preloaded):
    """Each page's blocks up to the first that needs a cluster."""
    def wanted(some):
        leading = itertools.takewhile(lambda block: not block.marks.keys() & {"nodes", "standbys"}, some)
        return [block for block in leading if ("without the library" not in block.marks) == preloaded]
    return parameters({page: wanted(some) for page, some in EXAMPLES.items()})


def marked(mark):
    """All blocks of the pages that have this mark."""
    return parameters({page: some for page, some in EXAMPLES.items() if any(mark in block.marks for block in some)})


@pytest.mark.parametrize("page, some", on_one_server(preloaded=True))
def test_sql(server, database, page, some):
    """Every block of a page does what the page says, one after the other."""
    if any("CREATE EXTENSION orochi;" in block.text for block in some):
        server.query("DROP EXTENSION orochi", database=database)
    for block in some:
        run(server, database, page, block)


@pytest.mark.parametrize("page, some", on_one_server(preloaded=False))
def test_sql_without_the_library(make_server, page, some):
    """The blocks about servers that do not preload the library, on tables made when it was."""
    server = make_server(name="docs")
    server.create_database("docs")
    server.query("CREATE TABLE measurements (device int PRIMARY KEY, value float8) USING columnar", database="docs")
    server.query("INSERT INTO measurements VALUES (7, 0)", database="docs")
    server.query("CREATE TABLE plain (a int)", database="docs")
    server.stop()
    server.configure({"shared_preload_libraries": ""})
    server.start()
    for block in some:
        run(server, "docs", page, block)


@pytest.mark.slow
@pytest.mark.parametrize("page, some", marked("nodes"))
def test_sql_on_a_cluster(installation, copies, page, some):
    """The page starts with the marked number of nodes. Further servers that it names are running, for it to add."""
    nodes = next(int(block.marks["nodes"]) for block in some if "nodes" in block.marks)
    named = [int(number) for block in some for number in ADDRESS.findall(block.text)]
    copies.extend(Cluster(installation, size=max([nodes, *named])).servers)
    for server in copies:
        server.init().start().query("CREATE EXTENSION orochi")
    for server in copies[1:nodes]:
        copies[0].query("SELECT orochi.add_node('127.0.0.1', %s)", (server.port,))
    for block in some:
        run(copies[int(block.marks.get("on node", 1)) - 1], "postgres", page, block, copies)


@pytest.mark.slow
@pytest.mark.parametrize("page, some", marked("standbys"))
def test_sql_with_standbys(installation, page, some):
    with Machines(installation, relayed=False) as machines:
        machines.add_standbys()
        for block in some:
            if "kill machine" in block.marks:
                machines.settle()
                for server in machines.on(int(block.marks["kill machine"])):
                    server.crash()
            run(machines.primaries[int(block.marks.get("on node", 1)) - 1], "postgres", page, block)


def test_wrong_output_is_detected():
    printed = " x \n---\n 0\n\n a | b  \n---+----\n 1 | -2\n 3 |  4\n\n"
    assert shows("a | b\n1 | -2\n3 | ...", printed)
    for wrong in ("x\n0", "a | b\n1 | 2\n3 | 4", "a | b\n1 | -2", "a | b\n3 | 4\n1 | -2"):
        assert not shows(wrong, printed)
    plan = " QUERY PLAN \n---\n Sort\n   Sort Key: a\n   ->  Result\n\n"
    assert shows("Sort\n  ->  Result", plan) and not shows("  ->  Result\nSort", plan)
    assert shows_command("a  ...", "x\na b") and not shows_command("x", "x\na b") and not shows_command("x\ny", "x")


def tables(page):
    """The rows of a page's tables, as lists of cells without the code marks."""
    lines = (ROOT / "docs" / page).read_text(encoding="utf-8").splitlines()
    return [[cell.strip().replace("`", "") for cell in line.strip("|").split("|")] for line in lines if line.startswith("| `")]


def _bounds(unit, low, high, values, kind):
    if kind == "bool":
        return "on, off"
    if kind == "string":
        return "text"
    if kind == "enum":
        return ", ".join(values.strip("{}").split(","))
    return f"{int(low):,} to {int(high):,}" + (f" {unit}" if unit else "")


def test_settings(server, database):
    """docs/reference/settings.md has every setting with its range, default and context, and no other."""
    rows = server.query("""SELECT name, boot_val, unit, min_val, max_val, enumvals, vartype, context FROM pg_settings
        WHERE name LIKE 'orochi.%%'""", (), database=database)
    takes = {"user": "session", "sighup": "reload", "postmaster": "restart", "superuser": "superuser"}
    real = {name: (_bounds(unit, low, high, values, kind), default or "", takes[context])
            for name, default, unit, low, high, values, kind, context in rows}
    documented = {row[0]: (row[1], row[2].replace(",", ""), row[3]) for row in tables("reference/settings.md") if row[0].startswith("orochi.")}
    assert documented == real


SIGNATURES = """SELECT proname, pg_get_function_result(p.oid),
        array_to_string(ARRAY(SELECT concat_ws(' ', proargnames[i], format_type(proargtypes[i - 1], NULL), '= ' || pg_get_function_arg_default(p.oid, i))
            FROM generate_series(1, pronargs) i), ', ')
    FROM pg_proc p JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND objid = p.oid JOIN pg_extension e ON e.oid = refobjid
    WHERE refclassid = 'pg_extension'::regclass AND extname = 'orochi' AND pronamespace <> 'orochi_internal'::regnamespace"""


def signature(name, result, arguments):
    """Formats a signature as the reference does: short type names, no casts on defaults, and no result columns."""
    arguments = re.sub(r"::[^,]+|@ ", "", arguments)
    text = f"{name}({arguments}) -> {result}" if result else f"CALL {name}({arguments})"
    text = re.sub(r"TABLE\(.*|SETOF record", "TABLE", text)
    return text.replace(" with time zone", "tz").replace(" without time zone", "").replace("double precision", "float8")


def test_functions(server, database):
    """The text blocks in docs/reference/sql/ list exactly the user-facing signatures, with defaults and result types."""
    rows = server.query(f"SET IntervalStyle = postgres_verbose; {SIGNATURES}", database=database)
    real = Counter(signature(*row) for row in rows)
    documented = Counter()
    for page in (ROOT / "docs/reference/sql").glob("*.md"):
        for block in re.findall(r"^```text\n(.*?)^```", page.read_text(encoding="utf-8"), re.M | re.S):
            documented.update(re.sub(r"\n +", " ", block).splitlines())
    assert documented == real, "\n".join(["undocumented:", *(real - documented), "not in the extension:", *(documented - real)])


@functools.cache
def anchors(page):
    """The names under which a page's headings can be linked to."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links():
    """Links between files of the repository lead somewhere, and some other page links to each page."""
    broken, linked = [], {ROOT / "README.md"}
    for page in PAGES:
        for target, anchor in re.findall(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)", page.read_text(encoding="utf-8")):
            path = (page.parent / target).resolve() if target else page
            linked |= {path} - {page}
            if not path.exists() or anchor and anchor not in anchors(path):
                broken.append(f"{page.relative_to(ROOT)} links to {target}#{anchor}")
    assert not broken, "\n".join(broken)
    assert not set(PAGES) - linked
