//! Turns a correlated subquery into one that computes its result for all keys at once.
//!
//! The keys are added to each clause that combines rows: GROUP BY, DISTINCT, windows and LIMIT.

use super::keys::Key;
use super::level::Level;
use super::site::Site;
use super::trees::{add_key, add_row_number, add_source, expose_outputs, is_total, left_join, limits};
use crate::pg::node::build::Strategy;
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, bigint, children, items, set};
use crate::pg::pg_sys::{Query, TargetEntry};
use crate::planner::row_order::mark_unordered;
use std::ffi::CStr;

/// A subquery whose outputs are followed by its keys, and then by a row number if it has `ranks`.
pub struct Keyed {
    pub query: Ref<Query>,
    outputs: usize,
    keys: Vec<Key>,
    /// OFFSET and LIMIT within each key.
    ranks: Option<(i64, i64)>,
}

impl Keyed {
    /// The keys and the row number, which restore the order within each key. `None` without a row number.
    pub fn sort_columns(&self) -> Option<Vec<Ref<TargetEntry>>> {
        self.ranks.map(|_| self.query.outputs().skip(self.outputs).collect())
    }

    /// The position of a key that is not NULL in any matching row.
    pub fn strict_key(&self) -> Option<usize> {
        self.keys.iter().position(|key| !key.is_null_safe).map(|at| self.outputs + at)
    }

    /// The conditions that join it as range table entry `index`.
    pub fn conditions(&self, index: i32) -> Vec<NodeRef> {
        let keys = self.keys.iter().zip(self.outputs as i16 + 1..);
        let mut conditions: Vec<_> =
            keys.map(|(key, number)| key.condition(key.inner.as_column(index, number))).collect();
        if let Some((offset, count)) = self.ranks {
            let rank = bigint(0).as_column(index, (self.outputs + self.keys.len() + 1) as i16);
            conditions.push(Strategy::LessEqual.apply(rank, bigint(offset + count)));
            conditions.extend((offset > 0).then(|| Strategy::Greater.apply(rank, bigint(offset))));
        }
        conditions
    }

    /// Left-joins it to items of a query's FROM. Returns the join, and its columns above that.
    pub fn join(&self, query: Ref<Query>, left: Vec<NodeRef>, name: &CStr) -> (NodeRef, Vec<NodeRef>) {
        let index = add_source(query, self.query, name);
        left_join(query, left, (self.query, index), self.conditions(index))
    }
}

impl Level<'_> {
    /// Changes `query`, which must be a copy of a subquery. If `groups`, the keys are added to its GROUP BY.
    pub fn keyed(&mut self, query: Ref<Query>, site: &Site, groups: bool) -> Option<Keyed> {
        if !query.setOperations.is_null() {
            let outputs = query.outputs().count();
            let keys = self.add_keys_to_branches(query, site)?;
            mark_unordered(query);
            self.statement.joined.push(query);
            return Some(Keyed { query, outputs, keys, ranks: None });
        }
        let mut ranks = if query.has_limit() { Some(limits(query)?) } else { None };
        // A row number would be computed before DISTINCT, and could not be sorted by another window function.
        let is_limited_late = ranks.is_some() && (!query.distinctClause.is_null() || query.hasWindowFuncs);
        if is_limited_late || query.hasTargetSRFs || !query.groupingSets.is_null() {
            return None;
        }
        let has_one_row = is_total(query);
        let keys = self.find_keys(query, site).filter(|keys| has_one_row || !keys.is_empty())?;
        expose_outputs(query);
        let outputs = query.outputs().count();
        let clauses = keys.iter().map(|key| add_key(query, key.inner)).collect::<Option<Vec<_>>>()?;
        let keys_and = |rest: Vec<NodeRef>| NodeList::of(clauses.iter().map(|clause| clause.copy()).chain(rest));
        if groups {
            set!(query, groupClause = keys_and(children!(query.groupClause)));
        }
        for window in items!(query.windowClause, WindowClause) {
            set!(window, partitionClause = keys_and(children!(window.partitionClause)));
        }
        let order = children!(query.sortClause);
        set!(query, sortClause = Nil, limitCount = Nil, limitOffset = Nil);
        if ranks.take_if(|ranks| *ranks == (0, 1)).is_some() {
            set!(query, hasDistinctOn = true);
        }
        if query.hasDistinctOn || !query.distinctClause.is_null() {
            set!(query, distinctClause = keys_and(children!(query.distinctClause)));
        }
        if query.hasDistinctOn {
            set!(query, sortClause = keys_and(order));
        } else if ranks.is_some() {
            add_row_number(query, keys_and(Vec::new()), NodeList::of(order));
        }
        mark_unordered(query);
        self.statement.joined.push(query);
        Some(Keyed { query, outputs, keys, ranks })
    }
}
