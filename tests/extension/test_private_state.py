"""The `// PRIVATE:` marks: their format, the page that is generated from them, and the writes that need one."""

import re
import runpy
from pathlib import Path

import pytest

pytestmark = pytest.mark.once

ROOT = Path(__file__).resolve().parents[2]
script = runpy.run_path(str(ROOT / "scripts/private_state.py"))
parse, render, FormatError = script["parse"], script["render"], script["FormatError"]

#: Globals that PostgreSQL's own macros and conventions have extensions assign or borrow.
PUBLIC_GLOBALS = re.compile(
    r"\w+_hook|CurrentMemoryContext|CurrentResourceOwner|CritSectionCount|PG_exception_stack|error_context_stack"
    r"|GUC_check_err\w+|ConfigReloadPending|Snapshot(?:Any|Self)Data|MainLWLockArray|pg_global_prng_state"
)
PRIVATE_FIELDS = "|".join([
    r"rd_(?!amcache)\w+|trigdesc|smgr_\w+",  # relation cache entries
    r"es_(?!processed|tupleTable)\w+|ri_\w+|mt_\w+|as_(?:begun|whichplan)|origslot",  # executor state
    r"plannedstmt|plansource|cursor_options|portalSnapshot|queryDesc",  # queries, cached plans and portals
    r"curcid|(?:sub)?xip|(?:sub)?xcnt|suboverflowed|active_count|regd_count",  # snapshots
    r"fn_addr|ExecProcNode(?:Real)?|evalfunc|rm_decode|(?:check|assign)_hook",  # function pointers
])
#: Statements that are equivalent to HOLD_INTERRUPTS and its relatives.
_HOLDOFF = re.compile(r"pg_sys::\w+HoldoffCount [-+]= 1")
_COMMENT = re.compile(r'("(?:\\.|[^"\\\n])*")|//.*')
_GLOBAL = r"pg_sys::(\w+)\b(?![(:])"
_FIELD = re.compile(rf"\.({PRIVATE_FIELDS})\b(?!\()")
_ASSIGNED = re.compile(r"(?:^|[{;|]|=>) *+(?![^{};|=\n]*\b(?:let|const|static|type) )([^{};|=\n]+?) [-+|&^]?=(?: |$)", re.MULTILINE)
#: On the left side of an assignment: the variable, what it points to, or a member of a tuple.
_ASSIGNED_GLOBAL = re.compile(rf"(?:^[(\[*]*|, ){_GLOBAL}")
_BORROWED_GLOBAL = re.compile(rf"(?:&raw mut |addr_of_mut!\(|(?:replace|take|swap)\(&mut |&mut (?=[(*]))[(*]*{_GLOBAL}")
_BORROWED = re.compile(r"(?:&(?:raw )?mut |addr_of_mut!\()[^,;{=\n]+|\.\w+\s*\.(?:replace|take|as_mut)\(")
_SET_MACRO = re.compile(r"\bset!\(([^;]*)")
_FOREIGN_STATIC = re.compile(r"\bstatic mut (\w+): [^=;]+;")
_CALL = re.compile(
    r"(?<!fn )\b(XLogInsert|CatalogTuple(?:Insert|Update|Delete)|change_class|change_row|ExecSetExecProcNode)\("
    r"|(?<!fn )\b(diversion::divert|divert_next_call|interception::wrap|Interception::begin|replace_routine)\("
    r"|\b(?:UPDATE|DELETE FROM|INSERT INTO) (?:pg_catalog\.)?(pg_(?!temp\b)\w+)"
)


def writes(text):
    """The line index and name of each write to a global or private field, and of each call that writes WAL or a catalog or replaces a callback."""
    code = _HOLDOFF.sub("", _COMMENT.sub(lambda found: found[1] or "", text))
    declared = _FOREIGN_STATIC.findall(code)
    found = [(call.start(), call[call.lastindex]) for call in _CALL.finditer(code)]
    found += [(borrow.start(), borrow[1]) for borrow in _BORROWED_GLOBAL.finditer(code)]
    for borrow in _BORROWED.finditer(code):
        found += [(borrow.start(), name) for name in _FIELD.findall(borrow[0])]
    for assignment in _ASSIGNED.finditer(code):
        place = assignment[1]
        names = [*_FIELD.findall(place), *_ASSIGNED_GLOBAL.findall(place), *(name for name in declared if name in place)]
        found += [(assignment.start(1), name) for name in names]
    for arguments in _SET_MACRO.finditer(code):
        found += [(arguments.start(), name) for name in re.findall(rf"\b({PRIVATE_FIELDS}) =\s", arguments[1])]
    private = [(offset, name) for offset, name in found if name in ("check_hook", "assign_hook") or not PUBLIC_GLOBALS.fullmatch(name)]
    return sorted({(code.count("\n", 0, offset), name) for offset, name in private})


def scope(lines, mark):
    """The line indexes of the statement or item below a mark, by rustfmt's indentation."""
    first = mark.end
    while lines[first].lstrip().startswith(("//", "#[")):
        first += 1
    indent = len(lines[first]) - len(lines[first].lstrip())
    sibling = re.compile(rf" {{0,{indent}}}(?!where\b)[^\s{{}})\]]")
    end = first + 1
    while end < len(lines) and not sibling.match(lines[end]):
        end += 1
    return range(first, end)


def unmarked(path, text):
    """A mark covers the statement or item below it. It also covers its file's other writes to what it names, which usually restore that."""
    lines, marks = text.splitlines(), parse(path, text)
    covered = {index for mark in marks for index in scope(lines, mark)}
    named = {name for mark in marks for name in re.findall(r"`(\w+)`", mark.description)}
    return [f"{path}:{index + 1}: {name}" for index, name in writes(text) if index not in covered and name not in named]


def test_marks_are_well_formed():
    marks = list(script["all_marks"]())
    assert {mark.group for mark in marks} == set(script["GROUPS"])
    assert all(any(mark.path.startswith(folder) for mark in marks) for folder in ("src/", "crates/pg/src/"))


def test_page_is_current():
    page = script["PAGE"].read_text(encoding="utf-8")
    assert page == render(page, list(script["all_marks"]())), "run python3 scripts/private_state.py"


def test_writes_to_private_state_are_marked():
    missing = []
    for file in script["source_files"]():
        missing += unmarked(file.relative_to(ROOT).as_posix(), file.read_text(encoding="utf-8"))
    assert not missing, "\n".join(["these need a PRIVATE comment; see docs/internals/postgresql-dependencies.md:", *missing])


MARK = "// PRIVATE: [relcache] Edits an entry.\n// Check: `RelationClearRelation`.\n"


@pytest.mark.parametrize("code, name", [
    ("unsafe { pg_sys::XactReadOnly = true };", "XactReadOnly"),
    ("pg_sys::MyXactFlags |= 1;", "MyXactFlags"),
    ("pg_sys::InterruptHoldoffCount = 0;", "InterruptHoldoffCount"),
    ("(pg_sys::CurrentMemoryContext, pg_sys::debug_query_string) = saved;", "debug_query_string"),
    ("let old = unsafe { (&raw mut pg_sys::Array_nulls).replace(true) };", "Array_nulls"),
    ("let old = std::mem::replace(&mut pg_sys::LockTimeout, 1);", "LockTimeout"),
    ("(*pg_sys::MyProc).xmin = xmin;", "MyProc"),
    ("(*pg_sys::ActivePortal).visible = false;", "ActivePortal"),
    ('unsafe extern "C" { static mut Counter: i32; } fn f() { unsafe { Counter = 1 } }', "Counter"),
    ("(*relation).rd_refcnt += 1;", "rd_refcnt"),
    ("(*(*entry).rd_rel).relkind = kind;", "rd_rel"),
    ("let routine = &mut *(*index.raw()).rd_indam;", "rd_indam"),
    ("let rules = unsafe { (*table).rd_rules.as_mut() };", "rd_rules"),
    ("let undo = move || unsafe { (*entry).rd_partkey = null_mut() };", "rd_partkey"),
    ("(*estate).es_partition_directory =\n    create();", "es_partition_directory"),
    ("set!(\n    snapshot,\n    curcid = command\n);", "curcid"),
    ("let next = (*node).ExecProcNode.replace(next_row);", "ExecProcNode"),
    ("(*find(name)).assign_hook = None;", "assign_hook"),
    ("unsafe { diversion::divert_next_call(function, trampoline) };", "divert_next_call"),
    ("pg_sys::XLogInsert(manager, 0);", "XLogInsert"),
    ("pg_sys::CatalogTupleUpdate(catalog, tid, row);", "CatalogTupleUpdate"),
    ('run("UPDATE pg_catalog.pg_class SET relpages = 0");', "pg_class"),
])
def test_write_needs_a_mark(code, name):
    assert unmarked("a.rs", code) == [f"a.rs:1: {name}"]
    assert not unmarked("a.rs", MARK + code)


@pytest.mark.parametrize("code", [
    "let is_read_only = unsafe { pg_sys::XactReadOnly };",
    "if pg_sys::XactReadOnly == wanted && (*relation).rd_refcnt >= 1 {}",
    "const LIMIT: pg_sys::BlockNumber = 10;",
    "let callback: pg_sys::ParserSetupHook = None;",
    "pg_sys::NUMERICOID if let Some(scale) = scale => scale,",
    "fn disable(path: &mut pg_sys::Path) {}",
    "(*page.cast::<pg_sys::PageHeaderData>()).pd_lower = end;",
    "pg_sys::InterruptHoldoffCount += 1;",
    "pg_sys::CurrentMemoryContext = memory;",
    "pg_sys::shmem_request_hook = Some(request_hook);",
    "(*relation).rd_amcache = cache;",
    "(*slot).tts_tableOid = (*relation).rd_id;",
    "// pg_sys::XactReadOnly = true;",
])
def test_other_code_needs_no_mark(code):
    assert not unmarked("a.rs", code)


def test_mark_covers_one_item_and_what_it_names():
    code = """\
// PRIVATE: [relcache] Sets `rd_isnailed`.
// Check: `rd_partdesc`.
/// Pins an entry.
#[inline]
fn begin(
    entry: Relation,
) {
    (*entry).rd_isnailed = true;

    (*entry).rd_refcnt = 1;
}

fn end(entry: Relation) {
    (*entry).rd_isnailed = false;
    (*entry).rd_partdesc = null_mut();
}
"""
    assert unmarked("a.rs", code) == ["a.rs:15: rd_partdesc"]


@pytest.mark.parametrize("text, reason", [
    ("/// PRIVATE: [wal] Writes. Check: `f`.\nf();", "plain comment"),
    ("f(); // PRIVATE: [wal] Writes. Check: `f`.\ng();", "plain comment"),
    ("// PRIVATE(wal): Writes. Check: `f`.\nf();", "plain comment"),
    ("// PRIVATE: [wal] Writes.\nf();", "expected"),
    ("// PRIVATE: Writes. Check: `f`.\nf();", "expected"),
    ("// PRIVATE: [other] Writes. Check: `f`.\nf();", "group must be"),
    ("// PRIVATE: [speed] Writes. Check: `f`.\nf();", "Without it"),
    ("// PRIVATE: [wal] Writes. Without it: 2x. Check: `f`.\nf();", "Without it"),
    (f"// PRIVATE: [wal] Writes{' more' * 20}. Check: `f`.\nf();", "wrap"),
    (MARK + "\nf();", "directly above"),
    ("// SAFETY: the entry\n// is open.\n" + MARK + "f();", "above the doc comment"),
    ("/// Edits.\n" + MARK + "fn f() {}", "above the doc comment"),
])
def test_malformed_mark_is_rejected(text, reason):
    with pytest.raises(FormatError, match=rf"a\.rs:\d+: .*{reason}"):
        parse("a.rs", text)


def test_only_tables_are_replaced():
    code = """\
// An ordinary comment.
// PRIVATE: [speed] Skips `a | b` for
// [hot rows](docs/internals/storage.md#hot-rows).
// Without it: 2.3x for updates.
// Check: `heap_update`.
// SAFETY: the page is locked.
unsafe { f() };
"""
    page = "".join(f"Before {group}.\n<!-- marks: {group} -->\nstale\n<!-- /marks -->\n" for group in script["GROUPS"])
    rendered = render(page, parse("src/a.rs", code))
    assert "\n| `src/a.rs` | Skips `a \\| b` for [hot rows](storage.md#hot-rows) | 2.3x for updates | `heap_update` |\n" in rendered
    assert "stale" not in rendered
    assert all(f"Before {group}.\n" in rendered for group in script["GROUPS"])
    with pytest.raises(FormatError, match="needs one"):
        render(page.replace("marks: wal", "marks: other"), [])
