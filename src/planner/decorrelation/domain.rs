//! Builds the domain of a subquery: a query for the values that its outer columns can have.
//!
//! It repeats a part of the outer query. Any superset of the values will do, unless the subquery can fail.

use super::level::Level;
use super::read_ahead::Stop;
use super::safety::{cannot_fail, is_repeatable};
use super::site::{Site, Tests};
use super::sublinks::is_planned_per_row;
use super::trees::{add_output, columns_of_level, is_preserved, move_down, own_columns, provides};
use crate::pg::OidExt;
use crate::pg::node::construct::{alias, from, table_ref};
use crate::pg::node::{EntryKind, NodeList, NodeRef, Ref, children, field, make, set};
use crate::pg::pg_sys::CTEMaterialize::CTEMaterializeAlways;
use crate::pg::pg_sys::{Query, RangeTblEntry};
use crate::planner::column_pruning;
use crate::planner::cte_inlining::is_materialized;
use crate::planner::nesting::{Cte, Nesting, has_joins};
use std::ffi::CString;

/// Which values a domain must have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// At least those of the outer rows that have no NULL among them.
    NonNull,
    /// At least those of all outer rows.
    All,
    /// Exactly those for which PostgreSQL runs the subquery.
    Exact,
}

/// Whether all references to a CTE read the rows of one evaluation.
pub fn is_stored(cte: Cte) -> bool {
    is_materialized(cte) || cte.cterecursive
}

impl Level<'_> {
    /// A query with `values`, which are expressions of this level, for use within one of its subqueries. It has duplicates.
    pub fn domain(&mut self, site: &Site, values: &[NodeRef], extent: Extent) -> Option<Ref<Query>> {
        let mut domain = self.find_domain(site, values, extent);
        if domain.is_none() && self.materialize_sources(&site.items) {
            domain = self.find_domain(site, values, extent);
        }
        // So far, it is a subquery of this level.
        domain.inspect(|query| query.node().shift_levels(1, 1))
    }

    fn find_domain(&mut self, site: &Site, values: &[NodeRef], extent: Extent) -> Option<Ref<Query>> {
        // The join may precede filters that involve other tables, and the rows that they would remove find no result.
        let can_use_all = site.tests != Tests::Fallible || self.is_single_scan(&site.items);
        let mut domain = None;
        if extent != Extent::Exact {
            domain = self.domain_of_table(site, values, extent);
            if domain.is_none() && can_use_all {
                let filters = site.filters.iter().copied().filter(|filter| is_optional_filter(*filter, site));
                domain = self.repeat(&site.items, filters, values).filter(|query| self.can_precompute(*query));
            }
        }
        let has_late_filters = site.tests == Tests::Fallible && site.filters.iter().any(|it| it.has_sublinks());
        if domain.is_none() && site.is_exhaustive && can_use_all && !has_late_filters {
            domain = self.repeat(&site.items, site.filters.iter().chain(&site.branch).copied(), values);
        }
        domain
    }

    /// Makes a CTE of each source whose rows depend on the plan, as with LIMIT, so that the domain reads the same ones.
    fn materialize_sources(&mut self, items: &[NodeRef]) -> bool {
        let (query, mut is_changed) = (self.query, false);
        let mut entries: Vec<_> = query.entries().collect();
        for (entry, index) in entries.iter_mut().zip(1..) {
            let own = *entry;
            // The entry of a view has its privilege checks.
            let is_plain = !own.lateral && !own.self_reference && !own.relid.is_valid();
            let source = self.statement.nesting.source(query, own).filter(|_| is_plain);
            let Some(source) = source.filter(|_| items.iter().any(|item| provides(*item, index))) else { continue };
            let cte = self.statement.nesting.cte(query, own);
            let levels = self.statement.nesting.closure(source, |cte| !is_stored(cte));
            // All of its rows and columns are then computed.
            if cte.is_some_and(is_stored)
                || levels.iter().all(|level| is_repeatable(level.node()))
                || !levels.iter().all(|level| cannot_fail(level.node()))
            {
                continue;
            }
            match cte {
                Some(cte) => set!(cte, ctematerialized = CTEMaterializeAlways),
                None => *entry = add_cte(query, own, source, index),
            }
            is_changed = true;
        }
        set!(query, rtable = entries);
        is_changed
    }

    /// Whether items of FROM are one relation for the planner, even after it has pulled up subqueries.
    pub fn is_single_scan(&self, items: &[NodeRef]) -> bool {
        let [only] = items else { return false };
        let nesting = &self.statement.nesting;
        let mut pending =
            Vec::from_iter(only.as_table_ref().and_then(|it| Some((self.query, self.query.entry(it.rtindex)?))));
        let is_table = !pending.is_empty();
        while let Some((query, entry)) = pending.pop() {
            let is_separate = |source: &Ref<Query>| {
                source.is_grouped()
                    || source.has_limit()
                    || source.hasWindowFuncs
                    || !source.setOperations.is_null()
                    || nesting.cte(query, entry).is_some_and(is_stored)
            };
            let Some(source) = nesting.source(query, entry).filter(|source| !is_separate(source)) else { continue };
            if has_joins(source) {
                return false;
            }
            pending.extend(source.entries().map(|entry| (source, entry)));
        }
        is_table
    }

    /// If all values come from one table: that table with its own filters.
    fn domain_of_table(&mut self, site: &Site, values: &[NodeRef], extent: Extent) -> Option<Ref<Query>> {
        let index = columns_of_level(*values.first()?, 0).first()?.varno;
        let is_of_table = |node: &NodeRef| columns_of_level(*node, 0).iter().all(|column| column.varno == index);
        if !values.iter().all(is_of_table) || self.query.entry(index)?.is_join() {
            return None;
        }
        let table = [table_ref(index)];
        if site.tests == Tests::Fallible && !self.is_single_scan(&table) {
            return None;
        }
        let domain = if is_preserved(self.tree.node(), index) {
            let filters =
                site.filters.iter().filter(|filter| is_of_table(filter) && is_optional_filter(**filter, site));
            self.repeat(&table, filters.copied(), values)
        } else if extent == Extent::NonNull {
            // These columns are below the outer join that can null them.
            let columns = values.iter().map(|value| Some(value.as_column(index, value.as_var()?.varattno)));
            self.repeat(&table, [], &columns.collect::<Option<Vec<_>>>()?)
        } else {
            None
        };
        domain.filter(|query| self.can_precompute(*query))
    }

    /// `SELECT values FROM items WHERE filters` as a subquery of this level, if it is sure to see the same rows.
    fn repeat(
        &mut self,
        items: &[NodeRef],
        filters: impl IntoIterator<Item = NodeRef>,
        values: &[NodeRef],
    ) -> Option<Ref<Query>> {
        let is_provided = |index: i32| items.iter().any(|item| provides(*item, index));
        let query = self.query.select_with_privileges(from(items.iter().copied(), filters).copy());
        // Placeholders keep the numbers of the other entries.
        let entries = self.query.entries().zip(1..).map(|(entry, index)| {
            if is_provided(index) {
                entry.copy()
            } else {
                make!(RangeTblEntry, rtekind = EntryKind::Result, eref = alias(c"unused", []))
            }
        });
        set!(query, rtable = NodeList::of(entries), hasSubLinks = self.query.hasSubLinks);
        for value in values {
            add_output(query, value.copy());
        }
        move_down(query, 1);
        if !own_columns(query).iter().all(|column| is_provided(column.varno)) {
            return None;
        }
        column_pruning::prune(query, &Nesting::of(query));
        self.can_repeat(query).then_some(query)
    }

    /// Whether each evaluation of a subquery of this level returns the same rows.
    pub fn can_repeat(&mut self, subquery: Ref<Query>) -> bool {
        let nesting = &mut self.statement.nesting;
        nesting.add(subquery.node(), self.query);
        nesting.closure(subquery, |cte| !is_stored(cte)).iter().all(|level| is_repeatable(level.node()))
    }

    /// Whether a subquery of this level may run in full, even if PostgreSQL would not run it at all.
    pub fn can_precompute(&mut self, subquery: Ref<Query>) -> bool {
        self.statement.nesting.add(subquery.node(), self.query);
        let levels = self.statement.nesting.closure(subquery, |cte| !self.computes(cte));
        levels.iter().all(|level| cannot_fail(level.node()))
    }

    /// Whether this level computes all of a CTE in any case. A recursive one may be endless, and only be read in part.
    fn computes(&self, cte: Cte) -> bool {
        let mut sources = vec![self.query];
        while let Some(query) = sources.pop() {
            if query.entries().any(|entry| self.statement.nesting.cte(query, entry) == Some(cte)) {
                let is_read_in_full = !cte.cterecursive && self.statement.consumers(self.query).stop == Stop::Never;
                return is_stored(cte) && (is_read_in_full || self.statement.is_consumed(self.query, None));
            }
            sources.extend(query.entries().filter_map(|entry| field!(entry.subquery)));
        }
        false
    }
}

/// Adds a subquery in FROM to a query's CTEs, and returns an entry that reads it.
fn add_cte(query: Ref<Query>, entry: Ref<RangeTblEntry>, body: Ref<Query>, index: i32) -> Ref<RangeTblEntry> {
    let name = CString::new(format!("decorrelated source {index}")).unwrap_or_default();
    let cte = make!(
        CommonTableExpr,
        ctename = name.as_c_str(),
        ctequery = body.node(),
        ctematerialized = CTEMaterializeAlways,
        cterefcount = 2,
        location = -1
    );
    set!(query, cteList = NodeList::of(children!(query.cteList).into_iter().chain([cte.node()])));
    let values = || body.outputs().map(Ref::value);
    make!(
        RangeTblEntry,
        rtekind = EntryKind::Cte,
        ctename = name.as_c_str(),
        eref = field!(entry.eref),
        coltypes = NodeList::of_oids(values().map(NodeRef::result_type)),
        coltypmods = NodeList::of_ints(values().map(NodeRef::typmod)),
        colcollations = NodeList::of_oids(values().map(NodeRef::collation)),
        inFromCl = true
    )
}

/// Whether a domain that may be a superset should apply a filter.
fn is_optional_filter(filter: NodeRef, site: &Site) -> bool {
    // A filter with a subquery becomes a join, which may come after the one with the decorrelated subquery.
    let is_in_time = site.tests != Tests::Fallible || !filter.has_sublinks();
    is_in_time && cannot_fail(filter) && is_repeatable(filter) && !is_planned_per_row(filter)
}
