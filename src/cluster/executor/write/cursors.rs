//! WHERE CURRENT OF. A cursor has the primary keys or the locations of its rows among its hidden columns, and the condition becomes a comparison with them.

use super::dispatch::Dispatcher;
use super::errors::unsupported;
use super::row_store::Row;
use super::{cursor_location, fragment, target, tree};
use crate::cluster::executor::row_location::LOCATION_PREFIX;
use crate::pg::Rel;
use crate::pg::catalog::unsharded;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::interception;
use crate::pg::executor::{ExecNode, Executor, Slot};
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{Command, NodeRef, Ref, View, c_string, children, construct, items, nodes, set};
use crate::pg::pg_sys::{self, PlanState, Query, TargetEntry, TupleTableSlot};
use crate::pg::statement::cursor::{self, CursorState};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::RefCell;
use std::ffi::CStr;
use std::ptr::null_mut;

/// The prefix of the hidden columns' names.
const PREFIX: &str = "orochi_key_";

/// The top of a plan that has such columns.
struct Watched {
    top: *mut PlanState,
    /// The node's original `ExecProcNodeReal`.
    next: pg_sys::ExecProcNodeMtd,
    last: Option<Slot>,
}

thread_local! {
    static WATCHED: RefCell<Vec<Watched>> = RefCell::default();
}

/// Unregisters a plan when its memory is freed.
struct Watching(*mut PlanState);

impl Drop for Watching {
    fn drop(&mut self) {
        WATCHED.with_borrow_mut(|all| all.retain(|watched| watched.top != self.0));
    }
}

/// The columns that identify a row, as those of the relation with this number, and their names in a cursor.
fn key_columns(table: Rel, relation: i32, by_location: bool) -> Vec<(NodeRef, String)> {
    let all = tree::table_columns(table);
    let key =
        table.primary_key().into_iter().map(|number| construct::column(relation, &all[number as usize - 1]).node());
    let (prefix, columns) = if by_location {
        (LOCATION_PREFIX, cursor_location::columns(table, relation))
    } else {
        (PREFIX, key.collect())
    };
    columns.into_iter().zip((1..).map(|number| format!("{prefix}{}_{number}", table.oid().to_u32()))).collect()
}

/// Whether a query only scans one table, so that PostgreSQL finds its row without FOR UPDATE under any plan.
fn is_simply_updatable(query: Ref<Query>) -> bool {
    tree::entries(query).count() == 1
        && !(query.is_grouped() || query.hasWindowFuncs || query.hasTargetSRFs || query.hasSubLinks)
        && query.sortClause.is_null()
        && query.distinctClause.is_null()
}

/// Adds the hidden columns to the query of a cursor.
///
/// # Safety
/// `query` must be analysed, and about to be planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_keys(query: *mut Query) {
    // SAFETY: the planner's argument is a well-formed tree that may be edited.
    let query = unsafe { Ref::of(query) };
    if query.command() != Command::Select {
        return;
    }
    let is_locking = !query.rowMarks.is_null();
    // The planner must go on refusing or fetching the user's own system columns.
    let allows_locations = tree::columns(query.node()).iter().all(|column| {
        column.varattno >= 0
            || query.entry(column.varno).is_some_and(|entry| unsharded::is(entry.relid))
                && (!is_locking || column.varattno == SystemColumn::Ctid.number())
    });
    let locked = items!(query.rowMarks, RowMarkClause).map(|mark| mark.rti.cast_signed());
    for relation in locked.chain((!is_locking && is_simply_updatable(query)).then_some(1)) {
        let entry = query.entry(relation).filter(|entry| fragment::is_distributed(*entry));
        let Some(entry) = entry.filter(|entry| target::distribution(entry.relid).or_raise().is_some()) else {
            continue;
        };
        let open = target::open(entry.relid);
        let table = open.rel();
        // A primary key does not cover inheritance children.
        let by_location =
            !is_locking || table.primary_key().is_empty() || table.has_children() && !table.is_partitioned();
        if by_location && !allows_locations {
            continue;
        }
        let mut targets = children!(query.targetList);
        for (column, name) in key_columns(table, relation, by_location) {
            let hidden = column.as_target(targets.len() as i16 + 1, &name);
            set!(hidden, resjunk = true);
            targets.push(hidden.node());
        }
        set!(query, targetList = targets);
    }
}

/// The positions of a plan's hidden columns whose names pass a test.
fn hidden(top: ExecNode, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<usize> {
    let plan = top.plan();
    let matches = |entry: Ref<TargetEntry>| {
        entry.resjunk && c_string!(entry.resname).is_some_and(|name| is_wanted(name.to_bytes()))
    };
    nodes!(plan.targetlist)
        .items()
        .enumerate()
        .filter(|(_, entry)| matches(*entry))
        .map(|(position, _)| position)
        .collect()
}

// PRIVATE: [executor] Wraps the top node of a cursor, to keep its current row.
// Check: `ExecutePlan` removes hidden columns afterwards.
/// Tracks the current row of such a cursor. The portal receives rows without hidden columns, and stores none.
///
/// # Safety
/// `query` must have just started.
#[pg_guard]
pub unsafe extern "C-unwind" fn watch(query: *mut pg_sys::QueryDesc) {
    // SAFETY: a started query has its top node, which lives until the query ends.
    let top = unsafe { ExecNode::of((*query).planstate) };
    if hidden(top, |name| name.starts_with(PREFIX.as_bytes())).is_empty() {
        return;
    }
    top.executor().context().own(Watching(top.raw()));
    // SAFETY: the node is not running, and `next_row` forwards to the function that it replaces.
    let next = unsafe { interception::wrap(top, next_row) };
    WATCHED.with_borrow_mut(|all| all.push(Watched { top: top.raw(), next, last: None }));
}

fn with_watched<R>(top: *mut PlanState, access: impl FnOnce(&mut Watched) -> R) -> Option<R> {
    WATCHED.with_borrow_mut(|all| all.iter_mut().find(|watched| watched.top == top).map(access))
}

/// Not guarded: it owns nothing.
unsafe extern "C-unwind" fn next_row(top: *mut PlanState) -> *mut TupleTableSlot {
    let next = with_watched(top, |watched| watched.next).flatten();
    // SAFETY: `next` is the function that `watch` took from this node. It returns null or one of the plan's slots.
    let slot = next.and_then(|next| unsafe { Slot::new(next(top)) });
    with_watched(top, |watched| watched.last = slot);
    slot.map_or(null_mut(), Slot::raw)
}

/// The statement, or a copy that names the row of its cursor by the key. A row that is named by its location may be newer than the
/// statement's snapshot, which `dispatcher` then stops using.
pub fn with_key(
    statement: Ref<Query>,
    dispatcher: &mut Dispatcher,
    executor: Executor,
) -> Result<Ref<Query>, OrochiError> {
    let Some(View::CurrentOfExpr(condition)) = statement.where_clause().map(NodeRef::view) else {
        return Ok(statement);
    };
    let cursor = cursor::name(condition, executor).ok_or_else(|| {
        no_row(
            PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT,
            format!("no value found for parameter {}", condition.cursor_param),
        )
    })?;
    let (top, row) = current(&cursor)?;
    let (table, relation) = (dispatcher.target.table, statement.resultRelation);
    let find = |by_location| {
        let values = key_columns(table, relation, by_location).into_iter().map(|(column, name)| {
            let [position] = hidden(top, |other| other == name.as_bytes())[..] else { return None };
            Some((column, row?.constant(position, tree::base_null(column))))
        });
        values.collect::<Option<Vec<_>>>().filter(|values| !values.is_empty())
    };
    let all = if let Some(key) = find(false) {
        key.into_iter().map(|(column, value)| tree::equality(column, value)).collect()
    } else if let Some(location) = find(true) {
        *dispatcher = dispatcher.latest();
        cursor_location::conditions(location.into_iter().map(|(_, value)| value).collect(), relation, *dispatcher)?
    } else {
        let hint = "Name the table once in the cursor's FROM clause, and add FOR UPDATE.";
        return Err(unsupported(
            "use WHERE CURRENT OF on distributed",
            table.oid(),
            format!("Cursor {cursor:?} does not identify a row."),
            hint,
        ));
    };
    let statement = statement.copy();
    set!(tree::join_tree(statement), quals = construct::all_of(all));
    Ok(statement)
}

/// The plan of a cursor and its current row, which is unknown if the cursor has no hidden keys.
fn current(name: &CStr) -> Result<(ExecNode, Option<Row>), OrochiError> {
    let invalid_state = PgSqlErrorCode::ERRCODE_INVALID_CURSOR_STATE;
    let (sqlstate, reason) = match cursor::state(name) {
        CursorState::OnRow(top) => {
            let last = with_watched(top.raw(), |watched| watched.last).flatten();
            return Ok((top, last.and_then(Slot::non_empty).map(Row)));
        }
        CursorState::Missing => (PgSqlErrorCode::ERRCODE_INVALID_CURSOR_NAME, "does not exist"),
        CursorState::NotSelect => (invalid_state, "is not a SELECT query"),
        CursorState::Held => (invalid_state, "is held from a previous transaction"),
        CursorState::NotOnRow => (invalid_state, "is not positioned on a row"),
    };
    Err(no_row(sqlstate, format!("cursor \"{}\" {reason}", name.to_string_lossy())))
}

fn no_row(sqlstate: PgSqlErrorCode, what: String) -> OrochiError {
    OrochiError::OperationFailed {
        what,
        sqlstate,
        detail: "WHERE CURRENT OF requires a cursor that is positioned on a row.".into(),
        hint: None,
    }
}
