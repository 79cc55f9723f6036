//! Edits of query trees that take more than setting a field.

use super::{NodeRef, Ref, View, construct, set};
use crate::compat;
use crate::pg_sys::{self, Aggref, FromExpr, FuncExpr, Query, RangeTblEntry, RelabelType, SubLink};

impl NodeRef {
    /// Overwrites a SubLink or FuncExpr with a no-op cast of `value`, which the planner removes.
    ///
    /// # Safety
    /// No typed handle of the node may be dereferenced afterwards.
    pub unsafe fn overwrite_with(self, value: Self) {
        const {
            assert!(
                size_of::<RelabelType>() <= size_of::<SubLink>() && size_of::<RelabelType>() <= size_of::<FuncExpr>()
            )
        };
        assert!(matches!(self.view(), View::SubLink(_) | View::FuncExpr(_)));
        let cast = construct::relabel(value, self.result_type(), self.typmod(), self.collation());
        // SAFETY: the node is large enough, as asserted.
        unsafe { *self.raw::<RelabelType>() = *cast.raw() };
    }

    /// Records that an outer join can set a new column reference to NULL. Does nothing to other nodes.
    pub fn mark_nullable_by(self, join: i32) {
        if let Some(column) = self.as_var() {
            // SAFETY: adds a number to the set of a handle's Var.
            unsafe { compat::add_nulling_join(column.raw(), join) };
        }
    }
}

impl Ref<Query> {
    /// A SELECT without outputs from a copy of one of this query's tables, with the same privilege checks. The table has index 1.
    pub fn select_from_table(self, entry: Ref<RangeTblEntry>, conditions: impl IntoIterator<Item = NodeRef>) -> Self {
        let (query, entry) = (construct::select(construct::from([construct::table_ref(1)], conditions)), entry.copy());
        set!(query, rtable = [entry]);
        // SAFETY: the copy is the only entry of the new query, and the index of its privileges is bounds-checked.
        unsafe { compat::copy_permissions(self.raw(), entry.raw(), query.raw()) };
        query
    }

    /// A SELECT without outputs that has copies of this query's privilege checks, for use with copies of its entries.
    pub fn select_with_privileges(self, tree: Ref<FromExpr>) -> Self {
        let (source, query) = (self.shallow_copy(), construct::select(tree));
        // SAFETY: both nodes are new and distinct, so nothing else borrows them.
        unsafe { compat::move_permissions(&mut *source.raw(), &mut *query.raw()) };
        let own = query.copy();
        set!(own, jointree = tree);
        own
    }

    /// Removes the range table, FROM, WHERE, GROUP BY and HAVING.
    pub fn remove_tables_and_groups(self) {
        // SAFETY: the new contents have only null pointers and those of this handle's node.
        unsafe { *self.raw() = compat::without_tables_and_groups(*self) };
    }
}

impl Ref<Aggref> {
    /// Makes a call return its serialized state. The planner must have resolved its transition type.
    pub fn mark_partial(self) {
        // SAFETY: sets two scalar fields of a handle's node.
        unsafe { pg_sys::mark_partial_aggref(self.raw(), pg_sys::AggSplit::AGGSPLIT_INITIAL_SERIAL) };
    }
}

impl<T: super::Tagged + Copy> Ref<T> {
    /// Overwrites the node with a shallow copy of one of another kind, which must not be larger.
    ///
    /// # Safety
    /// No typed handle of the node may be dereferenced afterwards.
    pub unsafe fn become_node<U: super::Tagged + Copy>(self, other: Ref<U>) {
        const { assert!(size_of::<U>() <= size_of::<T>()) };
        // SAFETY: the node is large enough, as asserted, and all nodes have the same alignment.
        unsafe { *self.raw().cast::<U>() = *other };
    }
}
