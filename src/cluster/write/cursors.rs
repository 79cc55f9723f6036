//! WHERE CURRENT OF. A cursor has the primary keys or the locations of its rows among its hidden columns, and the condition becomes a comparison with them.

use super::dispatch::Dispatcher;
use super::errors::unsupported;
use super::row_store::Row;
use super::tree::{self, set};
use super::{cursor_location, fragment, target};
use crate::cluster::row_location::LOCATION_PREFIX;
use crate::pg::catalog::unsharded;
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, Ref, children, items};

use crate::pg::Rel;
use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys::{self, CurrentOfExpr, NodeTag, ParamListInfo, PlanState, Query, TargetEntry, TupleTableSlot};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::RefCell;
use std::ffi::{CStr, CString};

/// What the names of these columns begin with.
const PREFIX: &str = "orochi_key_";

/// The top of a plan that has such columns.
struct Watched {
    top: *mut PlanState,
    /// What PostgreSQL would call for its next row.
    next: pg_sys::ExecProcNodeMtd,
    last: *mut TupleTableSlot,
}

thread_local! {
    static WATCHED: RefCell<Vec<Watched>> = RefCell::default();
}

/// Goes with the memory of the plan.
struct Watching(*mut PlanState);

impl Drop for Watching {
    fn drop(&mut self) {
        WATCHED.with_borrow_mut(|all| all.retain(|watched| watched.top != self.0));
    }
}

/// The columns that identify a row, as those of the relation with this number, and their names in a cursor.
fn key_columns(table: Rel, relation: i32, by_location: bool) -> Vec<(NodeRef, String)> {
    let all = tree::table_columns(table);
    let key = table.primary_key().into_iter().map(|number| tree::column(relation, &all[number as usize - 1]).node());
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
    if query.commandType != pg_sys::CmdType::CMD_SELECT {
        return;
    }
    let is_locking = !query.rowMarks.is_null();
    // The planner must go on refusing or fetching the user's own system columns.
    let allows_locations = tree::columns(query.node()).iter().all(|column| {
        column.varattno >= 0
            || query.entry(column.varno).is_some_and(|entry| unsharded::is(entry.relid))
                && (!is_locking || i32::from(column.varattno) == pg_sys::SelfItemPointerAttributeNumber)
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

/// The places of a plan's hidden columns whose names meet a condition.
///
/// # Safety
/// `top` must have begun.
unsafe fn hidden(top: *mut PlanState, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<usize> {
    // SAFETY: the caller's promise; a name is terminated.
    unsafe {
        let is_it = |entry: &TargetEntry| {
            entry.resjunk && !entry.resname.is_null() && is_wanted(CStr::from_ptr(entry.resname).to_bytes())
        };
        let all = pointers::<TargetEntry>((*(*top).plan).targetlist).into_iter().enumerate();
        all.filter(|(_, entry)| is_it(&**entry)).map(|(place, _)| place).collect()
    }
}

/// Sees to it that the last row of such a cursor is known: the portal keeps none, and gets it without hidden columns.
///
/// # Safety
/// `query` must have just started.
#[pg_guard]
pub unsafe extern "C-unwind" fn watch(query: *mut pg_sys::QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe {
        let top = (*query).planstate;
        if hidden(top, |name| name.starts_with(PREFIX.as_bytes())).is_empty() {
            return;
        }
        ContextOwned::bind_to((*(*query).estate).es_query_cxt, Watching(top));
        let next = (*top).ExecProcNodeReal.replace(next_row);
        WATCHED.with_borrow_mut(|all| all.push(Watched { top, next, last: std::ptr::null_mut() }));
    }
}

fn with_watched<R>(top: *mut PlanState, look: impl FnOnce(&mut Watched) -> R) -> Option<R> {
    WATCHED.with_borrow_mut(|all| all.iter_mut().find(|watched| watched.top == top).map(look))
}

/// Not guarded: it owns nothing.
unsafe extern "C-unwind" fn next_row(top: *mut PlanState) -> *mut TupleTableSlot {
    let next = with_watched(top, |watched| watched.next).flatten();
    // SAFETY: the node's own function.
    let slot = next.map_or(std::ptr::null_mut(), |next| unsafe { next(top) });
    with_watched(top, |watched| watched.last = slot);
    slot
}

/// The statement, or a copy that names the row of its cursor by the key.
///
/// # Safety
/// `statement` must be analysed and write to the table; `parameters` must be those of its execution, or null.
pub unsafe fn with_key(
    statement: *mut Query,
    dispatcher: Dispatcher,
    parameters: ParamListInfo,
) -> Result<*mut Query, OrochiError> {
    // SAFETY: the caller's promise; the tag says which type a node has, and types of keys have an equality. Values are copied.
    unsafe {
        let condition = (*(*statement).jointree).quals;
        if condition.is_null() || (*condition).type_ != NodeTag::T_CurrentOfExpr {
            return Ok(statement);
        }
        let cursor = name(condition.cast(), parameters)?;
        let (top, row) = current(&cursor)?;
        let (table, relation) = (dispatcher.target.table, (*statement).resultRelation);
        let find = |by_location| {
            let values = key_columns(table, relation, by_location).into_iter().map(|(column, name)| {
                let [place] = hidden(top, |other| other == name.as_bytes())[..] else { return None };
                Some((column, Row::new(row)?.constant(place, tree::base_null(column))))
            });
            values.collect::<Option<Vec<_>>>().filter(|values| !values.is_empty())
        };
        let all = if let Some(key) = find(false) {
            key.into_iter().map(|(column, value)| tree::equality(column, value)).collect()
        } else if let Some(location) = find(true) {
            cursor_location::conditions(location.into_iter().map(|(_, value)| value).collect(), relation, dispatcher)?
        } else {
            let hint = "Name the table once in the cursor's FROM clause, and add FOR UPDATE.";
            return Err(unsupported(
                "use WHERE CURRENT OF on distributed",
                table.oid(),
                format!("Cursor {cursor:?} does not identify a row."),
                hint,
            ));
        };
        let statement = pg_sys::copyObjectImpl(statement.cast()).cast::<Query>();
        set!(tree::join_tree(Ref::of(statement)), quals = tree::all_of(all));
        Ok(statement)
    }
}

/// The name of the cursor, which a variable of PL/pgSQL may have.
///
/// # Safety
/// As for [`with_key`].
unsafe fn name(condition: *mut CurrentOfExpr, parameters: ParamListInfo) -> Result<CString, OrochiError> {
    // SAFETY: the caller's promise; such a parameter is a refcursor, which is stored as a text.
    unsafe {
        if !(*condition).cursor_name.is_null() {
            return Ok(CStr::from_ptr((*condition).cursor_name).to_owned());
        }
        let (number, mut room) = ((*condition).cursor_param, pg_sys::ParamExternData::default());
        let value = match parameters.as_ref().filter(|all| (1..=all.numParams).contains(&number)) {
            None => std::ptr::null(),
            Some(all) => match all.paramFetch {
                Some(fetch) => pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(parameters, number, false, &mut room)),
                None => all.params.as_ptr().add(number as usize - 1),
            },
        };
        let value = value.as_ref().filter(|value| !value.isnull && value.ptype == pg_sys::REFCURSOROID);
        let value = value.ok_or_else(|| {
            no_row(PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT, format!("no value found for parameter {number}"))
        })?;
        Ok(CStr::from_ptr(pg_sys::text_to_cstring(value.value.cast_mut_ptr())).to_owned())
    }
}

/// The plan of a cursor and the row that it stands on, which is null if the cursor has no hidden keys.
fn current(cursor: &CStr) -> Result<(*mut PlanState, *mut TupleTableSlot), OrochiError> {
    let fail = |sqlstate, why: &str| Err(no_row(sqlstate, format!("cursor \"{}\" {why}", cursor.to_string_lossy())));
    // SAFETY: a portal and its query stay while this statement runs.
    unsafe {
        let Some(portal) = pg_sys::GetPortalByName(cursor.as_ptr()).as_ref() else {
            return fail(PgSqlErrorCode::ERRCODE_INVALID_CURSOR_NAME, "does not exist");
        };
        let state = PgSqlErrorCode::ERRCODE_INVALID_CURSOR_STATE;
        if portal.strategy != pg_sys::PortalStrategy::PORTAL_ONE_SELECT {
            return fail(state, "is not a SELECT query");
        }
        let Some(query) = portal.queryDesc.as_ref().filter(|query| !query.estate.is_null()) else {
            return fail(state, "is held from a previous transaction");
        };
        if portal.atStart || portal.atEnd {
            return fail(state, "is not positioned on a row");
        }
        Ok((query.planstate, with_watched(query.planstate, |watched| watched.last).unwrap_or(std::ptr::null_mut())))
    }
}

fn no_row(sqlstate: PgSqlErrorCode, what: String) -> OrochiError {
    OrochiError::NotDone {
        what,
        sqlstate,
        detail: "WHERE CURRENT OF requires a cursor that is positioned on a row.".into(),
        hint: None,
    }
}
