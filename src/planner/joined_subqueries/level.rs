//! Edits one level of a statement's private copy.

use super::nodes::reference;
use super::rewrite::{add_entry, add_subquery};
use crate::pg::node::{NodeRef, Ref, bool_expr, children, field, items, list_of};
use crate::pg::pg_sys::{
    self, CmdType, FromExpr, JoinExpr, JoinType, NodeTag, Query, RTEKind, RangeTblEntry, SortGroupClause, TargetEntry,
    Var,
};
use crate::pg::{OidExt, compat};
use crate::planner::nesting::Nesting;
use std::ptr::null_mut;

/// Invariant: nothing else uses the statement, so its nodes may be changed in place.
pub struct Level<'a> {
    pub(super) query: Ref<Query>,
    pub(super) tree: Ref<FromExpr>,
    /// The length of the range table before the rewrite.
    pub(super) original_entries: usize,
    pub(super) nesting: &'a mut Nesting,
}

/// Returns whether it has changed the level.
pub type Rewrite = fn(&mut Level<'_>) -> bool;

/// Rewrites whose benefits are independent of each other.
pub const REWRITES: [Rewrite; 3] = [super::lateral::rewrite, super::sublinks::rewrite, super::set_returning::rewrite];

/// A copy of a statement with a rewrite applied at all levels, if it applies anywhere.
pub fn rewritten(statement: Ref<Query>, rewrite: Rewrite) -> Option<Ref<Query>> {
    let copy = statement.copy();
    let (levels, mut nesting, mut is_changed) = (copy.levels(), Nesting::of(copy), false);
    // Grouping sets would take two references to a joined column for one key.
    if levels.iter().any(|level| !level.groupingSets.is_null() || level.hasRecursive) {
        return None;
    }
    for query in levels.into_iter().rev().filter(|query| query.commandType == CmdType::CMD_SELECT) {
        if let Some(tree) = field!(query.jointree).filter(|tree| !tree.fromlist.is_null())
            && rewrite(&mut Level {
                query,
                tree,
                original_entries: children!(query.rtable).len(),
                nesting: &mut nesting,
            })
        {
            nesting.refresh(query);
            is_changed = true;
        }
    }
    is_changed.then_some(copy)
}

/// `set!(query.field = value)`: changes a node of the private copy.
macro_rules! set {
    ($node:ident.$field:ident = $value:expr) => {{
        let (node, value) = ($node.raw(), $value);
        // SAFETY: the handle is valid, and by the invariant of `Level` nothing else uses its node.
        unsafe { (*node).$field = value };
    }};
}
pub(super) use set;

/// The conjunction of conditions; null if there are none.
pub fn all_of(conditions: impl IntoIterator<Item = NodeRef>) -> *mut pg_sys::Node {
    match Vec::from_iter(conditions).as_slice() {
        [] => null_mut(),
        [only] => only.raw(),
        all => bool_expr(pg_sys::BoolExprType::AND_EXPR, all.iter().copied()).raw(),
    }
}

/// The columns that refer to the query `up` levels above an expression's own. Entering a query adds a level.
pub fn columns_of_level(node: NodeRef, up: i32) -> Vec<Ref<Var>> {
    let mut found = Vec::from_iter(node.cast::<Var>().filter(|column| column.varlevelsup as i32 == up));
    node.for_each_child(|child| found.extend(columns_of_level(child, up + i32::from(node.tag() == NodeTag::T_Query))));
    found
}

/// Overwrites a SubLink or FuncExpr with a no-op cast of `value`, which the planner removes.
pub fn replace(node: NodeRef, value: NodeRef) {
    const _: () = assert!(
        size_of::<pg_sys::RelabelType>() <= size_of::<pg_sys::SubLink>()
            && size_of::<pg_sys::RelabelType>() <= size_of::<pg_sys::FuncExpr>()
    );
    assert!(matches!(node.tag(), NodeTag::T_SubLink | NodeTag::T_FuncExpr));
    // SAFETY: the node belongs to the private copy, and is large enough.
    unsafe {
        *node.raw() = *pg_sys::makeRelabelType(
            value.raw(),
            node.result_type(),
            node.typmod(),
            node.collation(),
            pg_sys::CoercionForm::COERCE_IMPLICIT_CAST,
        )
    };
}

pub fn table(index: i32) -> NodeRef {
    // SAFETY: the new node has no pointers.
    unsafe { Ref::of(reference(index)) }.node()
}

/// The cross join of items of FROM.
pub fn from(items: impl IntoIterator<Item = NodeRef>, conditions: impl IntoIterator<Item = NodeRef>) -> Ref<FromExpr> {
    // SAFETY: the children are well-formed.
    unsafe { Ref::of(pg_sys::makeFromExpr(list_of(items), all_of(conditions))) }
}

/// A SELECT without outputs or range table entries.
pub fn select(tree: Ref<FromExpr>) -> Ref<Query> {
    // SAFETY: all other clauses are empty.
    unsafe {
        Ref::alloc(Query {
            type_: NodeTag::T_Query,
            commandType: CmdType::CMD_SELECT,
            canSetTag: true,
            jointree: tree.raw(),
            ..Default::default()
        })
    }
}

/// The query must have no junk outputs.
pub fn add_output(query: Ref<Query>, value: NodeRef) -> Ref<TargetEntry> {
    let outputs = children!(query.targetList);
    let output = value.as_target(outputs.len() as i16 + 1, &format!("column{}", outputs.len() + 1));
    set!(query.targetList = list_of(outputs.into_iter().chain([output.node()])));
    output
}

/// Adds an output to sort or group by; `None` if its type has no default order.
pub fn add_key(query: Ref<Query>, value: NodeRef) -> Option<NodeRef> {
    let reference = items!(query.targetList, TargetEntry).map(|output| output.ressortgroupref).max().unwrap_or(0) + 1;
    let output = add_output(query, value.copy());
    set!(output.ressortgroupref = reference);
    let mut clause =
        SortGroupClause { type_: NodeTag::T_SortGroupClause, tleSortGroupRef: reference, ..Default::default() };
    // SAFETY: the pointers are to fields of a local, and the clause has no children.
    unsafe {
        pg_sys::get_sort_group_operators(
            value.result_type(),
            false,
            false,
            false,
            &mut clause.sortop,
            &mut clause.eqop,
            null_mut(),
            &mut clause.hashable,
        );
        clause.sortop.is_valid().then(|| NodeRef::alloc(clause))
    }
}

/// Turns junk outputs into columns, and names them.
pub fn expose_outputs(query: Ref<Query>) {
    for output in items!(query.targetList, TargetEntry).filter(|output| output.resjunk || output.resname.is_null()) {
        set!(output.resjunk = false);
        set!(output.resname = output.value().as_target(0, "sort_key").resname);
    }
}

/// Adds a subquery to the range table, and returns its index.
pub fn add_source(query: Ref<Query>, subquery: Ref<Query>) -> i32 {
    expose_outputs(subquery);
    // SAFETY: both queries are well-formed, and the columns have names.
    unsafe { add_subquery(query.raw(), subquery.raw(), c"decorrelated", false) }
}

impl Level<'_> {
    /// The expressions of GROUP BY.
    pub(super) fn group_keys(&self) -> Vec<NodeRef> {
        let query = self.query;
        match items!(query.rtable, RangeTblEntry).find_map(compat::group_expressions) {
            Some(keys) => keys.node().list_members(),
            None => items!(query.groupClause, SortGroupClause)
                .filter_map(|clause| query.target_of(clause))
                .map(Ref::value)
                .collect(),
        }
    }

    /// `left LEFT JOIN subquery`, and the subquery's columns above it. `conditions` gets the subquery's index.
    pub(super) fn left_join(
        &self,
        left: Vec<NodeRef>,
        subquery: Ref<Query>,
        conditions: &dyn Fn(i32) -> Vec<NodeRef>,
    ) -> (NodeRef, Vec<NodeRef>) {
        let (index, jointype) = (add_source(self.query, subquery), JoinType::JOIN_LEFT);
        let left = if let [only] = left[..] { only } else { from(left, []).node() };
        let columns: Vec<_> = subquery.outputs().map(|output| output.value().as_column(index, output.resno)).collect();
        // SAFETY: no column refers to the join's entry, so it needs no aliases. The columns are new Vars.
        unsafe {
            let eref = pg_sys::makeAlias(c"unnamed_join".as_ptr(), null_mut());
            let entry = Ref::alloc(RangeTblEntry {
                type_: NodeTag::T_RangeTblEntry,
                rtekind: RTEKind::RTE_JOIN,
                jointype,
                eref,
                inFromCl: true,
                ..Default::default()
            });
            let rtindex = add_entry(self.query.raw(), entry.raw());
            columns.iter().for_each(|column| compat::add_nulling_join(column.raw(), rtindex));
            let join = JoinExpr {
                type_: NodeTag::T_JoinExpr,
                jointype,
                larg: left.raw(),
                rarg: table(index).raw(),
                quals: all_of(conditions(index)),
                rtindex,
                ..Default::default()
            };
            (NodeRef::alloc(join), columns)
        }
    }
}
