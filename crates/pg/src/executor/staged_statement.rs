//! Runs a statement in separate stages, so that the caller can edit its query and inspect its plan.

use crate::compat;
use crate::fmgr::frame::TypedArgument;
use crate::node::{NodeList, Ref, sql_text};
use crate::pg_sys::{self, DestReceiver, Oid, PlannedStmt, Query};
use crate::transaction::snapshot_guards::ActiveSnapshot;
use std::ffi::CStr;
use std::ptr::null_mut;

/// Invariant: `values` has a live value of each of `types`.
pub struct StagedStatement<'a> {
    text: &'a CStr,
    types: Vec<Oid>,
    values: pg_sys::ParamListInfo,
}

impl<'a> StagedStatement<'a> {
    /// # Safety
    /// Each value must have its stated type. The values and the current memory context must outlive the statement.
    pub unsafe fn new(text: &'a CStr, parameters: &[TypedArgument]) -> Self {
        // SAFETY: the list is allocated with an element for each parameter.
        let values = unsafe {
            let values = pg_sys::makeParamList(parameters.len() as i32);
            for (index, TypedArgument { value, r#type: ptype }) in parameters.iter().copied().enumerate() {
                let (isnull, value, pflags) =
                    (value.is_none(), value.unwrap_or(0.into()), pg_sys::PARAM_FLAG_CONST as u16);
                (*values).params.as_mut_ptr().add(index).write(pg_sys::ParamExternData {
                    value,
                    isnull,
                    pflags,
                    ptype,
                });
            }
            values
        };
        Self { text, types: parameters.iter().map(|parameter| parameter.r#type).collect(), values }
    }

    /// `None` unless the text is one statement, and the rules leave exactly one query.
    pub fn rewrite(&self) -> Option<Ref<Query>> {
        let (raw, types, count) = (sql_text::parse(self.text)?.raw(), self.types.as_ptr(), self.types.len() as i32);
        // SAFETY: the raw statement comes from the text, `types` has `count` elements, and the result is a new list.
        let queries = unsafe {
            NodeList::new(pg_sys::pg_analyze_and_rewrite_fixedparams(raw, self.text.as_ptr(), types, count, null_mut()))
        };
        queries.only()?.as_query()
    }

    /// The planner modifies the query, which must not be a utility statement. The plan may be parallel.
    pub fn plan(&self, query: Ref<Query>) -> Ref<PlannedStmt> {
        let options = pg_sys::CURSOR_OPT_PARALLEL_OK as i32;
        // SAFETY: the query comes from a handle, and the parameters are live by the type's invariant.
        unsafe { Ref::of(pg_sys::pg_plan_query(query.raw(), self.text.as_ptr(), options, self.values)) }
    }

    /// Returns the number of processed rows.
    pub fn run(&self, plan: Ref<PlannedStmt>, snapshot: &ActiveSnapshot, receiver: Option<Ref<DestReceiver>>) -> u64 {
        let (text, snapshot) = (self.text.as_ptr(), snapshot.snap().raw());
        // SAFETY: the text, the parameters and the active snapshot outlive the executor, which ends here or with the transaction's abort.
        unsafe {
            let receiver = receiver.map_or(pg_sys::None_Receiver, Ref::raw);
            let query =
                pg_sys::CreateQueryDesc(plan.raw(), text, snapshot, null_mut(), receiver, self.values, null_mut(), 0);
            pg_sys::ExecutorStart(query, 0);
            compat::run_executor(query);
            let rows = (*(*query).estate).es_processed;
            pg_sys::ExecutorFinish(query);
            pg_sys::ExecutorEnd(query);
            pg_sys::FreeQueryDesc(query);
            rows
        }
    }
}
