//! Derives which order of a query's input can show in the statement's result.

use super::sources::{Input, Order, is_union_all};
use crate::pg::catalog;
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::infallible::name_of;
use crate::pg::node::{NodeList, NodeRef, Ref, View, child, items, nodes};
use crate::pg::pg_sys::{FRAMEOPTION_ROWS, Oid, Query, SortGroupClause, WindowClause};

/// What depends on the order of some rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    Nothing,
    /// The order of equal rows after a sort. PostgreSQL keeps it if they are already sorted.
    Ties,
    /// The order in which a client, a table or a volatile function gets them.
    Sequence,
    /// Which rows or values are returned, as with LIMIT or `array_agg`.
    Values,
}

impl Demand {
    pub fn observes(self, order: Order) -> bool {
        match self {
            Self::Nothing => false,
            Self::Ties => order == Order::Sorted,
            Self::Sequence => order >= Order::Listed,
            Self::Values => order >= Order::Incidental,
        }
    }

    /// For the result of [`Self::on_input`].
    pub fn observes_input(self, query: Ref<Query>, input: &Input) -> bool {
        self.observes(input.order) && !(self == Self::Ties && is_sorted_again(query, input))
    }

    /// Adds a query's LIMIT and OFFSET to the demand on its output. `OFFSET 0` is only an optimization fence.
    pub fn below_limit(self, query: Ref<Query>) -> Self {
        let is_zero = |node: NodeRef| node.without_implicit_casts().datum().is_some_and(|datum| datum.value() == 0);
        let skips_rows = !query.limitCount.is_null() || child!(query.limitOffset).is_some_and(|it| !is_zero(it));
        if skips_rows { Self::Values } else { self }
    }

    /// Also follows it through ORDER BY and DISTINCT.
    pub fn below_sort(self, query: Ref<Query>) -> Self {
        let sort_keys = nodes!(query.sortClause).len();
        match nodes!(query.distinctClause).len() {
            0 if sort_keys == 0 => self.below_limit(query),
            0 => self.below_limit(query).min(Self::Ties),
            _ if !query.hasDistinctOn => Self::Nothing,
            keys if keys < sort_keys => Self::Ties,
            _ => Self::Values,
        }
    }

    /// Follows the demand on a query's output to its FROM clause or its branches.
    pub fn on_input(self, query: Ref<Query>) -> Self {
        if child!(query.setOperations).and_then(NodeRef::cast).is_some_and(|top| !is_union_all(top)) {
            return Self::Nothing;
        }
        let mut expressions = child!(query.targetList).into_iter().chain(child!(query.havingQual));
        if query.is_grouped() {
            return if expressions.any(|node| collects_in_order(node, 0)) { Self::Values } else { Self::Nothing };
        }
        let has_effects = !query.is_select() || (query.sortClause.is_null() && expressions.any(NodeRef::is_volatile));
        let above = self.below_sort(query).max(if has_effects { Self::Sequence } else { Self::Nothing });
        let windows = items!(query.windowClause, WindowClause).filter(|_| query.hasWindowFuncs);
        windows.map(|window| above.below_window(query, window)).max().unwrap_or(above)
    }

    fn below_window(self, query: Ref<Query>, window: Ref<WindowClause>) -> Self {
        let counts_rows = window.frameOptions & FRAMEOPTION_ROWS as i32 != 0;
        let mut is_positional = |node: NodeRef| {
            matches!(node.view(), View::WindowFunc(call)
                if call.winref == window.winref && (counts_rows || !call.winagg || is_order_sensitive(call.winfnoid)))
        };
        if !window.orderClause.is_null() {
            Self::Ties
        } else if child!(query.targetList).is_some_and(|outputs| outputs.contains_in_level(&mut is_positional)) {
            Self::Values
        } else if window.partitionClause.is_null() {
            self
        } else {
            self.min(Self::Ties)
        }
    }
}

/// Rounding errors of float sums are disregarded. Nothing is known about a user's aggregate.
fn is_order_sensitive(aggregate: Oid) -> bool {
    if !catalog::is_builtin(aggregate) {
        return orochi_function_name(aggregate).is_none();
    }
    let name = name_of(aggregate);
    name.starts_with(b"json") || matches!(&name[..], b"array_agg" | b"string_agg" | b"xmlagg" | b"any_value")
}

/// Whether an aggregate of the query `depth` levels up takes its rows in their order of arrival.
fn collects_in_order(node: NodeRef, depth: u32) -> bool {
    let is_own = node.as_aggref().is_some_and(|call| {
        call.agglevelsup == depth
            && call.aggorder.is_null()
            && call.aggdistinct.is_null()
            && is_order_sensitive(call.aggfnoid)
    });
    is_own || node.any_child(&mut |child| collects_in_order(child, depth + u32::from(node.as_query().is_some())))
}

/// Whether a query replaces the order of a sorted input, instead of repeating only its leading keys.
fn is_sorted_again(query: Ref<Query>, input: &Input) -> bool {
    let Some(source) = input.source.filter(|source| !source.sortClause.is_null()) else { return false };
    let keys = items!(source.sortClause, SortGroupClause).filter_map(|clause| source.target_of(clause));
    let mut leading = Vec::from_iter(keys.map(|key| key.resno));
    leading.pop();
    let mut is_other = |node: NodeRef| {
        node.as_var()
            .is_some_and(|it| it.varlevelsup == 0 && it.varno == input.index && !leading.contains(&it.varattno))
    };
    let mut replaces = |clauses: NodeList| {
        let mut keys = clauses.items::<SortGroupClause>().filter_map(|clause| query.target_of(clause));
        keys.any(|key| key.value().contains_in_level(&mut is_other))
    };
    if query.hasWindowFuncs {
        items!(query.windowClause, WindowClause).all(|window| replaces(nodes!(window.orderClause)))
    } else {
        replaces(nodes!(query.sortClause))
    }
}
