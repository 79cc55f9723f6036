//! SELECTs that the coordinator plans and runs during a write.

use crate::cluster::executor::exchange::Exchange;
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::{tree, volatile};
use crate::cluster::planner::function_effects::Settings;
use crate::cluster::planner::shippable::settings;
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, Executor};
use crate::pg::node::{EntryKind, NodeList, NodeRef, Ref, field, set};
use crate::pg::pg_sys::{Query, RangeTblEntry};
use crate::pg::statement::subquery::{SubqueryPlan, fold_with_parameters};
use crate::pg::transaction::snapshot_guards::ActiveSnapshot;
use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::rc::Rc;

/// What such queries can use: the statement's parameters and transition tables, and stores of rows by name.
#[derive(Clone)]
pub struct Subqueries<'a> {
    executor: Executor,
    stores: Vec<(CString, &'a RowStore)>,
    /// Those that the statement's fragments read.
    exchanges: Rc<RefCell<Vec<Exchange>>>,
    /// See `WritePlan::rereads_settings`.
    pub rereads_settings: bool,
}

impl<'a> Subqueries<'a> {
    pub fn new(executor: Executor, rereads_settings: bool) -> Self {
        Self { executor, stores: Vec::new(), exchanges: Rc::default(), rereads_settings }
    }

    pub fn with(&self, name: &str, rows: &'a RowStore) -> Self {
        let mut extended = self.clone();
        extended.stores.push((CString::new(name).unwrap_or_default(), rows));
        extended
    }

    /// Folds the parameters and stable functions of an expression without columns or subqueries.
    pub fn fold(&self, expression: NodeRef) -> NodeRef {
        fold_with_parameters(self.executor, expression)
    }

    /// Whether the value of a tree may depend on the rows that the statement has written so far.
    pub fn observes_changes(&self, tree: NodeRef) -> bool {
        volatile::observes_changes(tree) || self.rereads_settings && settings::depends_on(tree, &Settings::any())
    }

    /// Runs `body` with the statement's snapshot, from within a fragment or a nested statement.
    pub fn with_own_snapshot<R>(&self, body: impl FnOnce() -> R) -> R {
        let _snapshot = ActiveSnapshot::push(self.executor.snapshot());
        body()
    }

    /// A copy of a query that lasts until the end of the statement.
    pub fn keep(&self, query: Ref<Query>) -> Ref<Query> {
        self.executor.context().run(|| query.copy())
    }

    /// Keeps an exchange open until [`Self::close_exchanges`].
    pub fn keep_open(&self, exchange: Exchange) {
        self.exchanges.borrow_mut().push(exchange);
    }

    pub fn close_exchanges(&self) -> Result<(), OrochiError> {
        self.exchanges.take().iter().try_for_each(Exchange::close)
    }

    pub fn estimate_rows(&self, query: Ref<Query>) -> f64 {
        self.plan(query).estimated_rows()
    }

    /// Passes rows to `each` until it fails.
    pub fn run(&self, query: Ref<Query>, each: impl FnMut(Row) -> Result<(), OrochiError>) -> Result<(), OrochiError> {
        self.execute(query, |top| Row::all_of(top).try_for_each(each))
    }

    /// Starts a query, and lets `run` read its top node.
    pub fn execute<R>(&self, query: Ref<Query>, run: impl FnOnce(ExecNode) -> R) -> R {
        self.plan(query).execute(run)
    }

    pub fn run_into(&self, query: Ref<Query>, rows: &RowStore) -> Result<(), OrochiError> {
        self.run(query, |row| {
            rows.push(row);
            Ok(())
        })
    }

    fn plan(&self, query: Ref<Query>) -> SubqueryPlan {
        let find = |wanted: &CStr| {
            self.stores.iter().find(|(name, _)| **name == *wanted).map(|(_, rows)| (rows.store(), rows.descriptor()))
        };
        // SAFETY: each descriptor is its store's own. `self` borrows the stores, and no method lets the plan escape.
        unsafe { SubqueryPlan::new(self.executor, query, find) }
    }
}

/// The range table entry for a store that is passed to [`Subqueries::with`] under this name.
pub fn store_entry(name: &str, rows: &RowStore) -> Ref<RangeTblEntry> {
    let alias = tree::alias(name, rows.columns().len());
    let entry = tree::new_entry(EntryKind::NamedTuplestore, alias);
    set!(
        entry,
        enrname = field!(alias.aliasname),
        coltypes = NodeList::of_oids(rows.columns().iter().map(|column| column.atttypid)),
        coltypmods = NodeList::of_ints(rows.columns().iter().map(|column| column.atttypmod)),
        colcollations = NodeList::of_oids(rows.columns().iter().map(|column| column.attcollation))
    );
    entry
}
