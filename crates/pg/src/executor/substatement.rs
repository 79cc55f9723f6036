//! Work on behalf of another query: running a statement or an expression with its parameters, and printing its plan.

use super::{CompiledExpr, EvalContext, ExecNode, Executor, Slot};
use crate::memory::{Context, ScratchContext};
use crate::node::{NodeRef, Ref, construct, field, set};
use crate::pg_sys::{self, Datum, InstrumentOption, ParamListInfo, QueryDesc};
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

/// Plans and runs a rewritten query with the snapshot and parameters of the one around it, which has locked its tables.
pub fn execute_unplanned(query: Ref<pg_sys::Query>, executor: Executor, row: &mut dyn FnMut(Slot)) {
    let _scratch = ScratchContext::enter();
    // SAFETY: the outer plan holds locks on the query's tables, and its executor's text and parameters outlive the call.
    unsafe { execute(query, executor.es_snapshot, executor.es_sourceText, executor.es_param_list_info, row) }
}

/// Computes expressions in one query with a new snapshot, and returns them as constants.
///
/// # Safety
/// They must refer to nothing but `parameters`. Both pointers must be null or valid.
pub unsafe fn evaluate_in_query(values: &[NodeRef], text: *const c_char, parameters: ParamListInfo) -> Vec<NodeRef> {
    let query = construct::select(construct::from([], []));
    set!(query, targetList = construct::target_list(values.iter().copied()));
    let (memory, mut constants) = (Context::current(), Vec::new());
    let mut keep = |row: Slot| {
        row.deform(values.len());
        constants.extend(values.iter().zip(row.values()).map(|(value, datum)| {
            memory.run(|| {
                // SAFETY: each column has its expression's type, and the copy of the node has a copy of the value.
                unsafe { construct::datum_constant(value.result_type(), value.typmod(), value.collation(), datum) }
                    .copy()
            })
        }));
    };
    // SAFETY: the query has no table, and the caller guarantees the pointers.
    unsafe { execute(query, pg_sys::GetTransactionSnapshot(), text, parameters, &mut keep) };
    constants
}

/// # Safety
/// The query's tables must be locked, the snapshot valid, and the other pointers null or valid.
unsafe fn execute(
    query: Ref<pg_sys::Query>,
    snapshot: pg_sys::Snapshot,
    text: *const c_char,
    parameters: ParamListInfo,
    row: &mut dyn FnMut(Slot),
) {
    // SAFETY: the caller guarantees the arguments, and the executor's steps are called in their order.
    unsafe {
        pg_sys::PushActiveSnapshot(snapshot);
        let plan = pg_sys::pg_plan_query(query.copy().raw(), text, 0, parameters);
        let running = pg_sys::CreateQueryDesc(
            plan,
            text,
            pg_sys::GetActiveSnapshot(),
            null_mut(),
            pg_sys::None_Receiver,
            parameters,
            null_mut(),
            0,
        );
        pg_sys::ExecutorStart(running, 0);
        let root = ExecNode::of((*running).planstate);
        std::iter::from_fn(|| root.next_row()).for_each(row);
        pg_sys::ExecutorFinish(running);
        pg_sys::ExecutorEnd(running);
        pg_sys::FreeQueryDesc(running);
        pg_sys::PopActiveSnapshot();
    }
}

/// Passes the value of an expression to `read`, and frees it afterwards.
///
/// # Safety
/// The expression must refer to no column and to no parameter other than the external ones of `query`.
pub unsafe fn with_value<R>(expression: NodeRef, query: Ref<QueryDesc>, read: impl FnOnce(Option<Datum>) -> R) -> R {
    if let Some(value) = immediate_value(expression, query) {
        return read(value);
    }
    let context = EvalContext::standalone();
    // SAFETY: the context supplies the parameters, which is all that the expression reads. It is private, and freed last.
    unsafe {
        (*context.raw()).ecxt_param_list_info = query.params;
        let result =
            read(CompiledExpr::of(pg_sys::ExecInitExprWithParams(expression.raw(), query.params)).evaluate(context));
        context.free();
        result
    }
}

/// That of a constant or a statement parameter, which need no expression state.
fn immediate_value(expression: NodeRef, query: Ref<QueryDesc>) -> Option<Option<Datum>> {
    let Some(wanted) = expression.as_param() else { return expression.as_const().map(|_| expression.datum()) };
    let list = field!(query.params).filter(|list| (1..=list.numParams).contains(&wanted.paramid))?;
    let mut workspace = pg_sys::ParamExternData::default();
    // SAFETY: the number is within the list, which has either a fetch hook or an array. The closure owns nothing.
    let found = unsafe {
        match list.paramFetch {
            Some(fetch) => {
                *pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(list.raw(), wanted.paramid, false, &raw mut workspace))
            }
            None => *(*list.raw()).params.as_ptr().add(wanted.paramid as usize - 1),
        }
    };
    (found.ptype == wanted.paramtype).then_some((!found.isnull).then_some(found.value))
}

/// The EXPLAIN output of a started query, with its instrumentation if it has any.
pub fn plan_text(query: Ref<QueryDesc>, costs: bool) -> String {
    assert!(query.root_node().is_some());
    // SAFETY: the query has started and not ended. The new state's buffer is a C string, which is copied.
    unsafe {
        let out = pg_sys::NewExplainState();
        let has = |option: InstrumentOption::Type| query.instrument_options & option as i32 != 0;
        ((*out).analyze, (*out).costs) = (query.instrument_options != 0, costs);
        (*out).timing = has(InstrumentOption::INSTRUMENT_TIMER);
        (*out).buffers = has(InstrumentOption::INSTRUMENT_BUFFERS);
        (*out).wal = has(InstrumentOption::INSTRUMENT_WAL);
        pg_sys::ExplainBeginOutput(out);
        pg_sys::ExplainPrintPlan(out, query.raw());
        pg_sys::ExplainEndOutput(out);
        CStr::from_ptr((*(*out).str_).data).to_string_lossy().into_owned()
    }
}
