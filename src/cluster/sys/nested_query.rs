//! Executes a SELECT from within a plan node, under the outer query's snapshot.

use super::deparsed::Deparsed;
use super::prepared;
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::executor::receiver::Receiver;
use crate::pg::pg_sys::{self, CachedPlanSource, Datum, Oid, QueryDesc, TupleTableSlot};
use std::ffi::c_int;
use std::ptr::null_mut;

/// A statement that PostgreSQL plans as it does prepared ones. Its text has to name every schema.
pub struct NestedQuery(*mut CachedPlanSource);

/// How a statement is executed.
pub struct Run<'a> {
    /// Values of the parameters; without them the statement is only started, for its plan to be shown.
    pub values: Option<&'a [Option<Datum>]>,
    pub snapshot: pg_sys::Snapshot,
    /// The `INSTRUMENT_*` flags for EXPLAIN ANALYZE.
    pub instruments: i32,
}

impl NestedQuery {
    /// Analyses a text with parameters of these types. Only in a transaction, with a snapshot.
    pub fn deparsed(statement: Deparsed, types: &[Oid]) -> Result<Self, OrochiError> {
        let source = prepared::plan_source(statement, types)?;
        // SAFETY: the source is complete and unsaved.
        unsafe { pg_sys::SaveCachedPlan(source) };
        Ok(Self(source))
    }

    /// Passes each row to `row`, and then the query to `done` before it ends.
    ///
    /// # Safety
    /// The snapshot must be registered, and values be of the parameters' types.
    pub unsafe fn run<R>(
        &self,
        run: &Run,
        row: &mut dyn FnMut(*mut TupleTableSlot),
        done: impl FnOnce(*mut QueryDesc) -> R,
    ) -> R {
        // SAFETY: the snapshot is registered, the values match the parameters, and the receiver outlives the query. After an error, the
        // abort releases the plan and the snapshot.
        unsafe {
            let parameters = run.values.map_or(null_mut(), |values| self.parameters(values));
            let owner = pg_sys::CurrentResourceOwner;
            pg_sys::PushActiveSnapshot(run.snapshot);
            let plan = pg_sys::GetCachedPlan(self.0, parameters, owner, null_mut());
            let mut receiver = Receiver::new(row);
            let query = pg_sys::CreateQueryDesc(
                pg_sys::list_nth((*plan).stmt_list, 0).cast(),
                (*self.0).query_string,
                pg_sys::GetActiveSnapshot(),
                null_mut(),
                (&raw mut receiver).cast(),
                parameters,
                null_mut(),
                run.instruments,
            );
            if run.values.is_some() {
                pg_sys::ExecutorStart(query, 0);
                compat::run_executor(query);
                pg_sys::ExecutorFinish(query);
            } else {
                pg_sys::ExecutorStart(query, pg_sys::EXEC_FLAG_EXPLAIN_ONLY as c_int);
            }
            let result = done(query);
            pg_sys::ExecutorEnd(query);
            pg_sys::FreeQueryDesc(query);
            pg_sys::ReleaseCachedPlan(plan, owner);
            pg_sys::PopActiveSnapshot();
            result
        }
    }

    /// # Safety
    /// There must be a value for each parameter.
    unsafe fn parameters(&self, values: &[Option<Datum>]) -> pg_sys::ParamListInfo {
        if values.is_empty() {
            return null_mut();
        }
        // SAFETY: the list has an entry for each value, and the source has a type for each.
        unsafe {
            let list = pg_sys::makeParamList(values.len() as c_int);
            for (number, value) in values.iter().enumerate() {
                (*list).params.as_mut_ptr().add(number).write(pg_sys::ParamExternData {
                    value: value.unwrap_or(Datum::null()),
                    isnull: value.is_none(),
                    pflags: pg_sys::PARAM_FLAG_CONST as u16,
                    ptype: *(*self.0).param_types.add(number),
                });
            }
            list
        }
    }
}

impl Drop for NestedQuery {
    fn drop(&mut self) {
        // SAFETY: saved in `new`; plans that are in use count their own references.
        unsafe { pg_sys::DropCachedPlan(self.0) }
    }
}
