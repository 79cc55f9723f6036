//! Navigation in analysed queries.

use super::{NodeRef, Ref, c_string, child, field, items, nodes, set};
use crate::catalog::RelKind;
use crate::compat;
use crate::pg_sys::{self, Alias, List, NodeTag, Query, RTEKind, RangeTblEntry, SortGroupClause, TargetEntry};
use std::ffi::CStr;

impl Ref<List> {
    /// The member of a list of nodes with this number, counted from 1.
    #[inline]
    pub fn member(self, number: i32) -> Option<NodeRef> {
        let exists = self.type_ == NodeTag::T_List && (1..=self.length).contains(&number);
        // SAFETY: the list holds pointers, and the index is within its length.
        exists.then(|| unsafe { NodeRef::new((*self.elements.add(number as usize - 1)).ptr_value) })?
    }
}

impl Ref<Query> {
    pub fn entry(self, index: i32) -> Option<Ref<RangeTblEntry>> {
        field!(self.rtable)?.member(index)?.cast()
    }

    /// The range table. Allocates nothing.
    #[inline]
    pub fn entries(self) -> impl Iterator<Item = Ref<RangeTblEntry>> + Clone {
        nodes!(self.rtable).items()
    }

    /// Appends to the range table, and returns the new index.
    pub fn add_entry(self, entry: Ref<RangeTblEntry>) -> i32 {
        set!(self, rtable = nodes!(self.rtable).append(entry));
        nodes!(self.rtable).len() as i32
    }

    /// The condition of WHERE.
    pub fn where_clause(self) -> Option<NodeRef> {
        field!(self.jointree).and_then(|tree| child!(tree.quals))
    }

    /// The CTE of this level that an entry names.
    pub fn cte_for(self, entry: Ref<RangeTblEntry>) -> Option<Ref<pg_sys::CommonTableExpr>> {
        items!(self.cteList, CommonTableExpr).find(|&cte| c_string!(cte.ctename) == c_string!(entry.ctename))
    }

    /// The target list without junk entries.
    pub fn outputs(self) -> impl Iterator<Item = Ref<TargetEntry>> {
        items!(self.targetList, TargetEntry).filter(|target| !target.resjunk)
    }

    /// What an item of ORDER BY, GROUP BY, DISTINCT or a window refers to.
    pub fn target_of(self, clause: Ref<SortGroupClause>) -> Option<Ref<TargetEntry>> {
        items!(self.targetList, TargetEntry).find(|target| target.ressortgroupref == clause.tleSortGroupRef)
    }

    pub fn is_grouped(self) -> bool {
        self.hasAggs || !self.groupClause.is_null() || !self.groupingSets.is_null() || !self.havingQual.is_null()
    }

    pub fn has_limit(self) -> bool {
        !self.limitCount.is_null() || !self.limitOffset.is_null()
    }

    /// This query and all queries in it, outer ones first.
    pub fn levels(self) -> Vec<Self> {
        let mut found = Vec::new();
        self.node().walk(|node| found.extend(node.cast::<Query>()));
        found
    }

    /// Whether it refers to columns or common table expressions of a query around it.
    pub fn is_correlated(self) -> bool {
        refers_above(self.node(), 0)
    }
}

/// `depth` is the number of queries entered so far.
fn refers_above(node: NodeRef, mut depth: u32) -> bool {
    let mut levels_up = node.cast::<pg_sys::Var>().map(|column| column.varlevelsup);
    if let Some(query) = node.cast::<Query>() {
        depth += 1;
        let references = items!(query.rtable, RangeTblEntry).filter(|entry| entry.rtekind == RTEKind::RTE_CTE);
        levels_up = references.map(|entry| entry.ctelevelsup).max();
    }
    levels_up.is_some_and(|up| up >= depth) || node.any_child(&mut |child| refers_above(child, depth))
}

impl Ref<TargetEntry> {
    pub fn value(self) -> NodeRef {
        child!(self.expr).unwrap_or_else(|| unreachable!("target entry without an expression"))
    }
}

impl Ref<RangeTblEntry> {
    /// The table or view, if the entry is one.
    #[inline]
    pub fn relation(self) -> Option<pg_sys::Oid> {
        self.is_relation().then_some(self.relid)
    }

    #[inline]
    pub fn relation_kind(self) -> RelKind {
        RelKind::new(self.relkind)
    }

    /// The name by which the query refers to it.
    pub fn name(self) -> String {
        field!(self.eref).map(Ref::<Alias>::name).unwrap_or_default()
    }

    /// The expression behind a column of a join or, from PostgreSQL 18 on, of GROUP BY.
    pub fn aliased_expression(self, column: i16) -> Option<NodeRef> {
        field!(self.joinaliasvars).or_else(|| compat::group_expressions(self))?.member(column.into())
    }
}

impl Ref<Alias> {
    pub fn name(self) -> String {
        // SAFETY: a well-formed alias has a terminated name.
        unsafe { CStr::from_ptr(self.aliasname) }.to_string_lossy().into_owned()
    }
}
