//! Runs deparsed statements locally, with parameters of type text.

use super::prepared;
use super::privileges::CheckAs;
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::executor::Tuplestore;
use crate::pg::ffi::externs::SetTuplestoreDestReceiverParams;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, CachedPlanSource, Tuplestorestate};
use crate::pg::session_state::Scoped;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::CString;
use std::ptr::null_mut;

/// SQL that a coordinator has generated from a statement whose privileges it has checked.
#[derive(Clone, Copy)]
pub struct Deparsed<'a> {
    /// Qualifies every name outside `pg_catalog`.
    pub text: &'a str,
    pub check_as: CheckAs,
}

/// The capacity of a session's plan cache.
const MAX_PLANS: usize = 400;

thread_local! {
    /// Plans of statements, by text, roles and number of parameters.
    static PLANS: RefCell<HashMap<(String, CheckAs, usize), *mut CachedPlanSource>> = RefCell::default();
    /// How many of them are being executed.
    static RUNNING: Cell<usize> = const { Cell::new(0) };
}

/// Executes a statement, and returns how many rows it has written or read. Rows that it returns are added to `rows`, if there is any.
///
/// SPI is not used, because it adds the text to the CONTEXT of errors and notices. Its literals can be values that the user may not read.
pub fn execute_deparsed(
    statement: Deparsed,
    cache_plan: bool,
    parameters: &[Option<CString>],
    rows: Option<Tuplestore>,
) -> Result<u64, OrochiError> {
    let key = cache_plan.then(|| (statement.text.to_owned(), statement.check_as, parameters.len()));
    let cached = key.as_ref().and_then(|key| PLANS.with_borrow(|plans| plans.get(key).copied()));
    // Parameters are text, which the statement casts while it runs.
    let _exact = crate::pg::types::exact_text::ExactArrays::begin();
    let _scratch = ScratchContext::enter();
    let source =
        cached.map_or_else(|| prepared::plan_source(statement, &vec![pg_sys::TEXTOID; parameters.len()]), Ok)?;
    // SAFETY: a new source is complete and unsaved, and lasts as long as the scratch context. Cached ones are not freed while any plan runs.
    unsafe {
        // PRIVATE: [planner] Changes the `cursor_options` of a completed plan source, to rule out parallel plans.
        // Check: `BuildCachedPlan`.
        (*source).cursor_options &= !(pg_sys::CURSOR_OPT_PARALLEL_OK as i32);
        if let Some(key) = key.filter(|_| cached.is_none()) {
            evict_plans();
            pg_sys::SaveCachedPlan(source);
            PLANS.with_borrow_mut(|plans| plans.insert(key, source));
        }
        let _running = Scoped::set(&RUNNING, RUNNING.get() + 1);
        Ok(run(source, texts(parameters), rows.map_or(null_mut(), Tuplestore::raw)))
    }
}

/// Empties a full plan cache.
fn evict_plans() {
    if RUNNING.get() == 0 && PLANS.with_borrow(HashMap::len) >= MAX_PLANS {
        for plan in PLANS.take().into_values() {
            // SAFETY: the plan was saved and has just left the cache, and no plan is running.
            unsafe { pg_sys::DropCachedPlan(plan) };
        }
    }
}

pub(super) fn to_c(statement: &str) -> Result<CString, OrochiError> {
    CString::new(statement).map_err(|_| OrochiError::Internal("statement contains a null byte".into()))
}

/// Executes a statement as a command of its own, with a snapshot taken after its locks.
///
/// # Safety
/// `rows` must be null or a live store. `source` must be a complete query or DML statement that takes these parameters.
unsafe fn run(source: *mut CachedPlanSource, parameters: pg_sys::ParamListInfo, rows: *mut Tuplestorestate) -> u64 {
    // SAFETY: the executor's usual sequence. After an ERROR the resource owner releases a saved plan, and the transaction the snapshot.
    unsafe {
        let mut receiver = pg_sys::None_Receiver;
        if !rows.is_null() {
            receiver = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestTuplestore);
            SetTuplestoreDestReceiverParams(
                receiver,
                rows,
                pg_sys::CurrentMemoryContext,
                false,
                null_mut(),
                std::ptr::null(),
            );
        }
        let owner = if (*source).is_saved { pg_sys::CurrentResourceOwner } else { null_mut() };
        let (plan, mut count) = (pg_sys::GetCachedPlan(source, parameters, owner, null_mut()), 0);
        for statement in compat::pointers::<pg_sys::PlannedStmt>((*plan).stmt_list) {
            pg_sys::CommandCounterIncrement();
            pg_sys::PushCopiedSnapshot(pg_sys::GetTransactionSnapshot());
            pg_sys::UpdateActiveSnapshotCommandId();
            let (text, snapshot) = ((*source).query_string, pg_sys::GetActiveSnapshot());
            let query =
                pg_sys::CreateQueryDesc(statement, text, snapshot, null_mut(), receiver, parameters, null_mut(), 0);
            pg_sys::ExecutorStart(query, 0);
            compat::run_executor(query);
            count = (*(*query).estate).es_processed;
            pg_sys::ExecutorFinish(query);
            pg_sys::ExecutorEnd(query);
            pg_sys::FreeQueryDesc(query);
            pg_sys::PopActiveSnapshot();
        }
        pg_sys::ReleaseCachedPlan(plan, owner);
        pg_sys::CommandCounterIncrement();
        count
    }
}

/// Parameters of type text.
fn texts(parameters: &[Option<CString>]) -> pg_sys::ParamListInfo {
    if parameters.is_empty() {
        return std::ptr::null_mut();
    }
    // SAFETY: the new list has an element for each parameter, and each string is terminated.
    unsafe {
        let list = pg_sys::makeParamList(parameters.len() as i32);
        let elements = (*list).params.as_mut_ptr();
        for (number, value) in parameters.iter().enumerate() {
            let element = &mut *elements.add(number);
            element.ptype = pg_sys::TEXTOID;
            element.pflags = pg_sys::PARAM_FLAG_CONST as u16;
            element.isnull = value.is_none();
            if let Some(value) = value {
                element.value = pg_sys::Datum::from(pg_sys::cstring_to_text(value.as_ptr()));
            }
        }
        list
    }
}
