//! Executes a statement in this backend as if it had arrived over a connection: parameters and results are text.

use super::client::row_buffer::TextResult;
use super::deparsed::{Deparsed, to_c};
use super::prepared;
use crate::pg::compat::{self, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::receiver::Receiver;
use crate::pg::executor::values::attributes;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, CachedPlanSource, Oid, ParamListInfo, TupleTableSlot};
use crate::pg::server::backend::NestedStatement;
use crate::pg::types::exact_text::ExactText;
use std::ffi::{CStr, CString, c_char, c_int};
use std::ptr::{null, null_mut};

/// A saved plan source.
pub struct TextQuery(*mut CachedPlanSource);

impl TextQuery {
    pub fn prepare(statement: Deparsed) -> Result<Self, OrochiError> {
        let source = as_command(|| prepared::plan_source(statement, &[]))?;
        // SAFETY: the source is complete and unsaved.
        unsafe {
            // PRIVATE: [planner] Changes the `cursor_options` of a completed plan source, to rule out parallel plans.
            // Check: `BuildCachedPlan`.
            (*source).cursor_options &= !(pg_sys::CURSOR_OPT_PARALLEL_OK as c_int);
            pg_sys::SaveCachedPlan(source);
        }
        Ok(Self(source))
    }

    pub fn execute(&self, parameters: &[Option<CString>]) -> Result<TextResult, OrochiError> {
        // SAFETY: the source has its text and parameter types. After an ERROR the resource owner releases the plan.
        unsafe {
            let owner = pg_sys::CurrentResourceOwner;
            let (values, plan) = as_command(|| {
                let values = bind((*self.0).param_types, (*self.0).num_params, parameters);
                values.map(|values| (values, pg_sys::GetCachedPlan(self.0, values, owner, null_mut())))
            })?;
            let result = run((*plan).stmt_list, (*self.0).query_string, values);
            pg_sys::ReleaseCachedPlan(plan, owner);
            Ok(result)
        }
    }
}

impl Drop for TextQuery {
    fn drop(&mut self) {
        // SAFETY: saved in `prepare`; plans that are in use count their own references.
        unsafe { pg_sys::DropCachedPlan(self.0) }
    }
}

/// Executes SQL with all privilege checks, and returns the result of its last statement.
pub fn execute(sql: &str, parameters: &[Option<CString>]) -> Result<TextResult, OrochiError> {
    let (sql, mut result) = (to_c(sql)?, TextResult::default());
    // SAFETY: the steps of the extended query protocol. The parser allocates the array of types.
    unsafe {
        for raw in pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(sql.as_ptr())) {
            let (values, plans) = as_command(|| {
                let (mut types, mut count) = (null_mut(), 0);
                let queries =
                    pg_sys::pg_analyze_and_rewrite_varparams(raw, sql.as_ptr(), &mut types, &mut count, null_mut());
                bind(types, count, parameters)
                    .map(|values| (values, pg_sys::pg_plan_queries(queries, sql.as_ptr(), 0, values)))
            })?;
            result = run(plans, sql.as_ptr(), values);
        }
    }
    Ok(result)
}

/// Runs `body` with a new command ID and snapshot. Parallel mode allows neither, and no writes.
fn as_command<R>(body: impl FnOnce() -> R) -> R {
    // SAFETY: parallel mode has an active snapshot. After an ERROR the abort pops the copy.
    unsafe {
        let is_parallel = pg_sys::IsInParallelMode();
        if is_parallel {
            pg_sys::PushCopiedSnapshot(pg_sys::GetActiveSnapshot());
        } else {
            pg_sys::CommandCounterIncrement();
            pg_sys::PushCopiedSnapshot(pg_sys::GetTransactionSnapshot());
            pg_sys::UpdateActiveSnapshotCommandId();
        }
        let result = body();
        pg_sys::PopActiveSnapshot();
        if !is_parallel {
            pg_sys::CommandCounterIncrement();
        }
        result
    }
}

/// # Safety
/// `types` must have `count` elements.
unsafe fn bind(types: *const Oid, count: c_int, texts: &[Option<CString>]) -> Result<ParamListInfo, OrochiError> {
    if texts.len() != count as usize {
        return Err(OrochiError::Internal(format!("statement needs {count} parameters, but got {}", texts.len())));
    }
    // SAFETY: `types` and the new list have `count` elements. Input functions accept a null pointer for NULL.
    unsafe {
        let list = if count == 0 { null_mut() } else { pg_sys::makeParamList(count) };
        for (index, text) in texts.iter().enumerate() {
            let (ptype, mut input, mut argument) = (*types.add(index), Oid::INVALID, Oid::INVALID);
            pg_sys::getTypeInputInfo(ptype, &mut input, &mut argument);
            let pointer = text.as_deref().map_or(null(), CStr::as_ptr).cast_mut();
            (*list).params.as_mut_ptr().add(index).write(pg_sys::ParamExternData {
                value: pg_sys::OidInputFunctionCall(input, pointer, argument, -1),
                isnull: text.is_none(),
                pflags: pg_sys::PARAM_FLAG_CONST as u16,
                ptype,
            });
        }
        Ok(list)
    }
}

/// # Safety
/// `plans` must have been planned from `text`, for these parameters.
unsafe fn run(plans: *mut pg_sys::List, text: *const c_char, values: ParamListInfo) -> TextResult {
    let (mut result, mut columns, mut affected) = (TextResult::default(), 0, 0);
    // SAFETY: the executor's usual sequence. The receiver outlives the statements, which pass it filled slots.
    unsafe {
        let _received = NestedStatement::enter(text);
        let mut add = |slot| add_row(slot, &mut result).or_raise();
        let mut receiver = Receiver::new(&mut add);
        let receiver = (&raw mut receiver).cast();
        for plan in pointers::<pg_sys::PlannedStmt>(plans) {
            as_command(|| {
                if (*plan).commandType == pg_sys::CmdType::CMD_UTILITY {
                    let context = pg_sys::ProcessUtilityContext::PROCESS_UTILITY_QUERY;
                    return pg_sys::ProcessUtility(plan, text, true, context, values, null_mut(), receiver, null_mut());
                }
                let snapshot = pg_sys::GetActiveSnapshot();
                let query = pg_sys::CreateQueryDesc(plan, text, snapshot, null_mut(), receiver, values, null_mut(), 0);
                pg_sys::ExecutorStart(query, 0);
                compat::run_executor(query);
                if (*plan).canSetTag {
                    columns = (*query).tupDesc.as_ref().map_or(0, |descriptor| descriptor.natts as usize);
                    affected = (*(*query).estate).es_processed;
                }
                pg_sys::ExecutorFinish(query);
                pg_sys::ExecutorEnd(query);
                pg_sys::FreeQueryDesc(query);
            });
        }
    }
    (result.columns, result.affected) = (result.columns.max(columns), affected);
    result
}

/// # Safety
/// `slot` must hold a row.
unsafe fn add_row(slot: *mut TupleTableSlot, result: &mut TextResult) -> Result<(), OrochiError> {
    // SAFETY: each value is printed by the output function of its column, and copied before the scratch memory is freed.
    unsafe {
        pg_sys::slot_getallattrs(slot);
        let (_scratch, _exact) = (ScratchContext::enter(), ExactText::begin());
        result.push(attributes((*slot).tts_tupleDescriptor).iter().enumerate().map(|(index, column)| {
            (!*(*slot).tts_isnull.add(index)).then(|| {
                let mut output = Oid::INVALID;
                pg_sys::getTypeOutputInfo(column.atttypid, &mut output, &mut false);
                CStr::from_ptr(pg_sys::OidOutputFunctionCall(output, *(*slot).tts_values.add(index)))
            })
        }))
    }
}
