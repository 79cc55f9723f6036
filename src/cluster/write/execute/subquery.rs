//! SELECTs that the coordinator plans and runs during a write.

use crate::cluster::exchange::Exchange;
use crate::cluster::write::row_store::{Row, RowStore};
use crate::cluster::write::tree::{self, set};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{
    self, EState, ParamListInfo, PlanState, PlannedStmt, Query, QueryEnvironment, RTEKind, RangeTblEntry,
};
use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::ptr::null_mut;
use std::rc::Rc;

/// What such queries can use: the statement's parameters and transition tables, and stores of rows by name.
#[derive(Clone)]
pub struct Subqueries<'a> {
    estate: Ref<EState>,
    stores: Vec<(CString, &'a RowStore)>,
    /// Those that the statement's fragments read.
    exchanges: Rc<RefCell<Vec<Exchange>>>,
}

impl<'a> Subqueries<'a> {
    pub fn new(estate: Ref<EState>) -> Self {
        Self { estate, stores: Vec::new(), exchanges: Rc::default() }
    }

    pub fn with(&self, name: &str, rows: &'a RowStore) -> Self {
        let mut extended = self.clone();
        extended.stores.push((CString::new(name).unwrap_or_default(), rows));
        extended
    }

    pub fn parameters(&self) -> ParamListInfo {
        self.estate.es_param_list_info
    }

    /// Runs `body` with a snapshot that includes the transactions which the statement has waited for. A statement with writable CTEs keeps
    /// its own, because a new one would show their changes.
    pub fn with_new_snapshot<R>(&self, body: impl FnOnce() -> R) -> R {
        let estate = self.estate;
        if field!(estate.es_plannedstmt).is_some_and(|plan| plan.hasModifyingCTE) {
            return body();
        }
        // SAFETY: the snapshot is popped below, or by the abort after an error.
        unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
        let result = body();
        // SAFETY: pushed above.
        unsafe { pg_sys::PopActiveSnapshot() };
        result
    }

    /// Runs `body` with the statement's snapshot, from within a fragment or a nested statement.
    pub fn with_own_snapshot<R>(&self, body: impl FnOnce() -> R) -> R {
        // SAFETY: the executor has registered the snapshot. After an error, the abort pops it.
        unsafe { pg_sys::PushActiveSnapshot(self.estate.es_snapshot) };
        let result = body();
        // SAFETY: pushed above.
        unsafe { pg_sys::PopActiveSnapshot() };
        result
    }

    /// A copy of a query that lasts until the end of the statement.
    pub fn keep(&self, query: Ref<Query>) -> Ref<Query> {
        // SAFETY: the context belongs to the running executor, and the previous one is restored.
        unsafe { pgrx::PgMemoryContexts::For(self.estate.es_query_cxt).switch_to(|_| query.copy()) }
    }

    /// Keeps an exchange open until [`Self::close_exchanges`].
    pub fn keep_open(&self, exchange: Exchange) {
        self.exchanges.borrow_mut().push(exchange);
    }

    pub fn close_exchanges(&self) -> Result<(), OrochiError> {
        self.exchanges.take().into_iter().try_for_each(Exchange::close)
    }

    pub fn estimate_rows(&self, query: Ref<Query>) -> f64 {
        let (plan, _) = self.plan(query);
        field!(plan.planTree).map_or(0.0, |top| top.plan_rows)
    }

    /// Passes rows to `each` until it fails.
    pub fn run(&self, query: Ref<Query>, each: impl FnMut(Row) -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        self.execute(query, |top| Row::all_of(top).try_for_each(each))
    }

    /// Starts a query, and lets `run` read its top node.
    pub fn execute<R>(&self, query: Ref<Query>, run: impl FnOnce(Ref<PlanState>) -> R) -> R {
        let (plan, environment) = self.plan(query);
        // SAFETY: the executor's usual sequence, under the active snapshot. The stores outlive it.
        unsafe {
            let (snapshot, receiver) = (pg_sys::GetActiveSnapshot(), pg_sys::None_Receiver);
            let running = pg_sys::CreateQueryDesc(
                plan.raw(),
                c"".as_ptr(),
                snapshot,
                null_mut(),
                receiver,
                self.parameters(),
                environment,
                0,
            );
            pg_sys::ExecutorStart(running, 0);
            let result = run(Ref::of((*running).planstate));
            pg_sys::ExecutorFinish(running);
            pg_sys::ExecutorEnd(running);
            pg_sys::FreeQueryDesc(running);
            result
        }
    }

    pub fn run_into(&self, query: Ref<Query>, rows: &RowStore) -> Result<(), OrochiError> {
        self.run(query, |row| {
            rows.push(row);
            Ok(())
        })
    }

    fn plan(&self, query: Ref<Query>) -> (Ref<PlannedStmt>, *mut QueryEnvironment) {
        let query = query.copy();
        // SAFETY: plans a copy of a rewritten query. Each name is terminated, and is registered once.
        unsafe {
            let environment = pg_sys::create_queryEnv();
            for entry in tree::all_entries(query).filter(|entry| entry.rtekind == RTEKind::RTE_NAMEDTUPLESTORE) {
                let mut relation = pg_sys::get_ENR(self.estate.es_queryEnv, entry.enrname);
                if let Some((_, rows)) =
                    self.stores.iter().find(|(name, _)| relation.is_null() && **name == *CStr::from_ptr(entry.enrname))
                {
                    set!(entry, enrtuples = rows.len() as f64);
                    relation = Ref::alloc(pg_sys::EphemeralNamedRelationData {
                        reldata: rows.raw().cast(),
                        ..Default::default()
                    })
                    .raw();
                    ((*relation).md.name, (*relation).md.tupdesc) = (entry.enrname, rows.descriptor());
                }
                if !relation.is_null() && pg_sys::get_ENR(environment, entry.enrname).is_null() {
                    pg_sys::register_ENR(environment, relation);
                }
            }
            pg_sys::AcquireRewriteLocks(query.raw(), true, false);
            (Ref::of(pg_sys::pg_plan_query(query.raw(), c"".as_ptr(), 0, self.parameters())), environment)
        }
    }
}

/// The range table entry for a store that is passed to [`Subqueries::with`] under this name.
pub fn store_entry(name: &str, rows: &RowStore) -> Ref<RangeTblEntry> {
    let alias = tree::alias(name, rows.columns().len());
    let handle = tree::new_entry(RTEKind::RTE_NAMEDTUPLESTORE, alias);
    // SAFETY: the entry is new, and each list gets members of its own kind.
    unsafe {
        let entry = &mut *handle.raw();
        entry.enrname = alias.aliasname;
        for column in rows.columns() {
            entry.coltypes = pg_sys::lappend_oid(entry.coltypes, column.atttypid);
            entry.coltypmods = pg_sys::lappend_int(entry.coltypmods, column.atttypmod);
            entry.colcollations = pg_sys::lappend_oid(entry.colcollations, column.attcollation);
        }
    }
    handle
}
