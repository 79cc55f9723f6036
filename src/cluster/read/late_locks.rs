//! Locks on rows that only a join or a LIMIT chooses: each row that is wanted is locked where it lies, when PostgreSQL would lock it.
//!
//! Rows of other nodes come with their places. For PostgreSQL the table of such a row is a small number, which no partition has: so `LockRows` leaves it alone, and
//! a node of ours below locks it.

use super::locks;
use crate::cluster::definition::Distribution;
use crate::cluster::map::{self, NodeId};
use crate::cluster::{self, connection};
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::plan_tree::plans_below;
use crate::pg::{OpenRel, error_fields, stack, unguarded};
use pgrx::pg_sys::*;
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys, spi};
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString};
use std::result::Result;
use std::string::String;

/// Numbers below this are those of PostgreSQL's own tables.
const NUMBERS: u32 = FirstGenbkiObjectId;

/// A partition of another node.
#[derive(Clone, PartialEq, Eq)]
struct Part {
    node: NodeId,
    name: String,
    table: Oid,
    /// Who reads it; invalid for the current user.
    reader: Oid,
}

thread_local! {
    /// The partitions that this session has numbers for.
    static PARTS: RefCell<Vec<Part>> = const { RefCell::new(Vec::new()) };
}

thread_local! {
    /// The last query for which a node has more rows than it was asked for.
    static REST: Cell<*const EState> = const { Cell::new(std::ptr::null()) };
}

/// Notes that a node may have more rows for a query.
pub fn note_rest(query: *const EState) {
    REST.set(query);
}

/// The number that stands for a partition of another node.
pub fn number(node: NodeId, name: &CStr, (table, reader): (Oid, Oid)) -> Result<u32, OrochiError> {
    let name = name.to_string_lossy();
    PARTS.with_borrow_mut(|parts| {
        let same = |part: &Part| part.node == node && part.name == name && (part.table, part.reader) == (table, reader);
        // Rows of a partition mostly come together.
        let found = parts.iter().rposition(same).unwrap_or_else(|| {
            parts.push(Part { node, name: name.into_owned(), table, reader });
            parts.len() - 1
        });
        let number = u32::try_from(found + 1).ok().filter(|number| *number < NUMBERS);
        number
            .ok_or_else(|| OrochiError::TooMuch { what: "this session has locked rows in too many partitions".into() })
    })
}

/// Has the rows of a relation keep their tables in all joins. PostgreSQL does so for tables with partitions, and there may be none here.
///
/// # Safety
/// `mark` must be that of a relation of the query that is being planned, before it is joined.
pub unsafe fn keep_places(root: *mut PlannerInfo, mark: *mut PlanRowMark) {
    // SAFETY: the caller's promise; as `expand_inherited_rtentry` does it.
    unsafe {
        let name = CString::new(format!("tableoid{}", (*mark).rowmarkId)).unwrap_or_default();
        if ExecFindJunkAttributeInTlist((*root).processed_tlist, name.as_ptr()) != 0 {
            return;
        }
        let column = makeVar((*mark).rti as _, TableOidAttributeNumber as AttrNumber, OIDOID, -1, InvalidOid, 0);
        let place = list_length((*root).processed_tlist) + 1;
        let entry = makeTargetEntry(column.cast(), place as AttrNumber, pstrdup(name.as_ptr()), true);
        (*root).processed_tlist = lappend((*root).processed_tlist, entry.cast());
        compat::need_at_top(root, list([column]));
    }
}

custom_node::named_node!(c"ClusterLock", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ..custom_node::NO_METHODS
});

/// Puts our node below those that lock rows of distributed tables.
///
/// # Safety
/// `plan` must be valid, and have row marks.
#[pg_guard]
pub unsafe extern "C-unwind" fn place(plan: *mut PlannedStmt) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    // SAFETY: the caller's promise.
    unsafe {
        visit((*plan).planTree, (*plan).rtable);
        pointers::<Plan>((*plan).subplans).into_iter().for_each(|below| visit(below, (*plan).rtable));
    }
}

/// # Safety
/// `plan` must be null or a plan with these tables.
unsafe fn visit(plan: *mut Plan, tables: *mut List) {
    stack::check_depth();
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        if plan.is_null() {
            return;
        }
        plans_below(plan).into_iter().for_each(|below| visit(below, tables));
        if (*plan).type_ != NodeTag::T_LockRows {
            return;
        }
        let marks = pointers::<PlanRowMark>((*plan.cast::<LockRows>()).rowMarks).into_iter().filter(|mark| {
            let entry = list_nth(tables, (**mark).rti as i32 - 1).cast::<RangeTblEntry>();
            // Without that column all rows are locked when they are asked for.
            let table = CString::new(format!("tableoid{}", (**mark).rowmarkId)).unwrap_or_default();
            (**mark).isParent
                && locks::is_lock(*mark)
                && ExecFindJunkAttributeInTlist((*(*plan).lefttree).targetlist, table.as_ptr()) != 0
                && (*entry).rtekind == RTEKind::RTE_RELATION
                && matches!(Distribution::of((*entry).relid), Some(Distribution::Hash { .. }))
        });
        let marks: Vec<_> = marks.collect();
        if !marks.is_empty() {
            (*plan).lefttree = node((*plan).lefttree, &marks).cast();
        }
    }
}

/// # Safety
/// `child` must be a plan whose rows have the places that the marks are for.
unsafe fn node(child: *mut Plan, marks: &[*mut PlanRowMark]) -> *mut CustomScan {
    // SAFETY: the caller's promise; the node is zeroed, then its fields are set.
    unsafe {
        let entries = pointers::<TargetEntry>((*child).targetlist);
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan = Plan {
            type_: NodeTag::T_CustomScan,
            startup_cost: (*child).startup_cost,
            total_cost: (*child).total_cost,
            plan_rows: (*child).plan_rows,
            plan_width: (*child).plan_width,
            plan_node_id: -1,
            targetlist: list(entries.iter().map(|entry| custom_node::column(*entry, true))),
            lefttree: child,
            extParam: (*child).extParam,
            allParam: (*child).allParam,
            ..Default::default()
        };
        (*scan).custom_scan_tlist = list(entries.iter().map(|entry| custom_node::column(*entry, false)));
        (*scan).custom_private = list(marks.iter().copied());
        (*scan).methods = &raw const SCAN_METHODS.0;
        scan
    }
}

/// What the node knows.
pub struct State {
    locks: Vec<Lock>,
    /// Rows were left out, for others have locked them.
    has_skipped: bool,
}

/// Where the rows of a table are among the columns, and how they are locked.
struct Lock {
    table: AttrNumber,
    place: AttrNumber,
    clause: String,
    skips: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core makes nodes in the memory of the query.
    unsafe { custom_node::create::<State>(&raw const EXEC_METHODS.0, None).cast() }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments; our plans have marks.
    unsafe {
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        let child = (*plan).scan.plan.lefttree;
        (*node).ss.ps.lefttree = ExecInitNode(child, estate, flags);
        // Rows come in the slots of the child.
        (*node).ss.ps.resultopsset = true;
        (*node).ss.ps.resultopsfixed = false;
        let find = |name: String| {
            let name = CString::new(name).unwrap_or_default();
            match ExecFindJunkAttributeInTlist((*child).targetlist, name.as_ptr()) {
                0 => OrochiError::Internal(format!("a plan that locks rows lacks {}", name.to_string_lossy())).raise(),
                found => found,
            }
        };
        let marks = pointers::<PlanRowMark>((*plan).custom_private).into_iter().map(|mark| Lock {
            table: find(format!("tableoid{}", (*mark).rowmarkId)),
            place: find(format!("ctid{}", (*mark).rowmarkId)),
            clause: locks::clause(mark),
            skips: (*mark).waitPolicy == LockWaitPolicy::LockWaitSkip,
        });
        custom_node::set_state(node, State { locks: marks.collect(), has_skipped: false });
    }
}

/// The next row whose locks could be had. Not guarded, as that of the scan.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: core's arguments; the child is there as long as the node.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        loop {
            if !(*child).chgParam.is_null() {
                unguarded::ExecReScan(child);
            }
            let Some(next) = (*child).ExecProcNode else { return std::ptr::null_mut() };
            let slot = next(child);
            if !(*(*node).ss.ps.state).es_epq_active.is_null() {
                return slot;
            }
            if slot.is_null() || u32::from((*slot).tts_flags) & TTS_FLAG_EMPTY != 0 {
                check_end(node);
                return slot;
            }
            if lock(node, slot) {
                return slot;
            }
        }
    }
}

/// Refuses to say that there are no more rows if nodes have some that they did not send.
///
/// # Safety
/// `node` must have begun.
#[pg_guard]
unsafe extern "C-unwind" fn check_end(node: *mut CustomScanState) {
    // SAFETY: the caller's promise.
    unsafe {
        if state(node).has_skipped && std::ptr::eq(REST.get(), (*node).ss.ps.state) {
            OrochiError::NotDone {
                what: "too many rows are locked by others".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                detail: "The first 1000 rows on a node that the statement could take are locked.".into(),
                hint: Some("Try again, or choose rows by a condition that tells sessions apart."),
            }
            .raise();
        }
    }
}

/// Locks what other nodes have of a row; false if that is to be left out.
///
/// # Safety
/// `node` must have begun, and `slot` hold a row of its child.
#[pg_guard]
unsafe extern "C-unwind" fn lock(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> bool {
    // SAFETY: the caller's promise; the columns have these types.
    error_fields::keep(|| unsafe {
        let state = state(node);
        let is_locked = state.locks.iter().all(|lock| {
            let mut is_null = false;
            let table = ExecGetJunkAttribute(slot, lock.table, &mut is_null).value() as u32;
            if is_null || table == 0 || table >= NUMBERS {
                return true;
            }
            let place = ExecGetJunkAttribute(slot, lock.place, &mut is_null);
            let place = CStr::from_ptr(OidOutputFunctionCall(Oid::from(F_TIDOUT), place)).to_owned();
            lock_there(table, place, lock).or_raise()
        });
        state.has_skipped |= !is_locked;
        is_locked
    })
}

fn lock_there(number: u32, place: CString, lock: &Lock) -> Result<bool, OrochiError> {
    let part = PARTS.with_borrow(|parts| parts.get(number as usize - 1).cloned());
    let part = part.ok_or_else(|| OrochiError::Internal("a row of another node has no place".into()))?;
    let link = connection::to_as(part.node, part.reader)?;
    let open = OpenRel::table(part.table, NoLock);
    // SAFETY: the table is open.
    let has_policies = unsafe { (*(*open.rel().raw()).rd_rel).relrowsecurity };
    // Those let users see rows of the whole table only.
    let from = match map::current()?.filter(|_| has_policies) {
        None => format!("ONLY {} WHERE", part.name),
        Some(map) => format!(
            "{} AS {} WHERE tableoid = {}::pg_catalog.regclass AND",
            open.rel().sql_name(),
            cluster::part::alias(map.version, 1),
            spi::quote_literal(&part.name)
        ),
    };
    let statement = format!("SELECT 1 FROM {from} ctid = $1::pg_catalog.tid{}", lock.clause);
    let reply = link.query(&statement, &[Some(place)])?;
    let mut found = 0;
    while let Some(answer) = reply.next()? {
        found += answer.rows();
    }
    match found > 0 || lock.skips {
        true => Ok(found > 0),
        // It may not be what the statement asks for any more, or be there no more.
        false => Err(OrochiError::NotDone {
            what: "could not lock a row that has changed meanwhile".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: format!("The row was chosen by a join or LIMIT, and lies on node {}.", part.node),
            hint: Some("Try the transaction again."),
        }),
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe { custom_node::rescan_child(node, (*node).ss.ps.lefttree) };
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        ExecEndNode((*node).ss.ps.lefttree);
        custom_node::drop_state::<State>(node);
    }
}
