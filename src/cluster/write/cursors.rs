//! WHERE CURRENT OF. A cursor FOR UPDATE has the primary keys of its rows among its hidden columns, and the condition becomes a comparison with them.

use super::errors::unsupported;
use super::target;
use crate::cluster::definition::Distribution;
use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::values::{attributes, fetch_columns};
use crate::pg::ffi::unguarded;
use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys::{
    self, CurrentOfExpr, Node, NodeTag, ParamListInfo, PlanState, Query, TargetEntry, TupleTableSlot,
};
use crate::pg::{OpenRel, Rel};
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

/// The columns of a table's primary key, as those of the relation with this number, and their names in a cursor.
fn key_columns(table: Rel, relation: i32) -> Vec<(*mut pg_sys::Var, CString)> {
    // SAFETY: the table is open.
    let columns = table.primary_key().into_iter().map(|number| unsafe {
        let column = &attributes(table.desc())[usize::from(number.unsigned_abs()) - 1];
        let name = CString::new(format!("{PREFIX}{}_{number}", table.oid().to_u32())).unwrap_or_default();
        (pg_sys::makeVar(relation, number, column.atttypid, column.atttypmod, column.attcollation, 0), name)
    });
    columns.collect()
}

/// Adds the hidden columns to the query of a cursor.
///
/// # Safety
/// `query` must be analysed, and about to be planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_keys(query: *mut Query) {
    // SAFETY: the caller's promise; its tables are locked.
    unsafe {
        // Those of other statements are no cursors, whoever plans them so.
        let is_select = (*query).commandType == pg_sys::CmdType::CMD_SELECT;
        for mark in pointers::<pg_sys::RowMarkClause>((*query).rowMarks).into_iter().filter(|_| is_select) {
            let relation = (*mark).rti.cast_signed();
            let entry = pg_sys::list_nth((*query).rtable, relation - 1).cast::<pg_sys::RangeTblEntry>();
            if (*entry).rtekind != pg_sys::RTEKind::RTE_RELATION
                || !matches!(target::distribution((*entry).relid).or_raise(), Some(Distribution::Hash { .. }))
            {
                continue;
            }
            for (column, name) in key_columns(target::open((*entry).relid).rel(), relation) {
                let place = pointers::<TargetEntry>((*query).targetList).len() as i16 + 1;
                let hidden = pg_sys::makeTargetEntry(column.cast(), place, pg_sys::pstrdup(name.as_ptr()), true);
                (*query).targetList = pg_sys::lappend((*query).targetList, hidden.cast());
            }
        }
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
    table: pg_sys::Oid,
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
        let key = key_columns(OpenRel::table(table, pg_sys::NoLock).rel(), (*statement).resultRelation);
        let is_equal = |(column, name): &(*mut pg_sys::Var, CString)| {
            let [place] = hidden(top, |other| other == name.to_bytes())[..] else { return None };
            let pg_sys::Var { vartype, vartypmod, varcollid, .. } = **column;
            let kind = &*pg_sys::lookup_type_cache(vartype, pg_sys::TYPECACHE_EQ_OPR as i32);
            fetch_columns(row, place + 1);
            // The side of an outer join that has no row.
            let (value, is_null) = (*(*row).tts_values.add(place), *(*row).tts_isnull.add(place));
            let value = if is_null { value } else { unguarded::datumCopy(value, kind.typbyval, kind.typlen.into()) };
            let value =
                pg_sys::makeConst(vartype, vartypmod, varcollid, kind.typlen.into(), value, is_null, kind.typbyval);
            let none = pg_sys::InvalidOid;
            Some(pg_sys::make_opclause(
                kind.eq_opr,
                pg_sys::BOOLOID,
                false,
                column.cast(),
                value.cast(),
                none,
                varcollid,
            ))
        };
        let all: Option<Vec<_>> =
            (!row.is_null() && !key.is_empty()).then(|| key.iter().map(is_equal).collect()).flatten();
        let Some(all) = all else {
            let hint = "The table needs a primary key, and the cursor has to read it once, FOR UPDATE.";
            return Err(unsupported(
                "use WHERE CURRENT OF on distributed",
                table,
                format!("Cursor {cursor:?} does not identify a row."),
                hint,
            ));
        };
        let statement = pg_sys::copyObjectImpl(statement.cast()).cast::<Query>();
        (*(*statement).jointree).quals = pg_sys::make_ands_explicit(list(all)).cast::<Node>();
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
