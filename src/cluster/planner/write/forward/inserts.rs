//! Restores an INSERT to the form that the parser produces.
//!
//! The rewriter sorts its columns and adds their defaults. The deparser prints those columns, but the rows as the user wrote them.

use crate::cluster::executor::write::tree;
use crate::pg::catalog::RelKind;
use crate::pg::node::{Command, EntryKind, Nil, NodeList, NodeRef, Ref, View, field, nodes, set};
use crate::pg::pg_sys::{self, OverridingKind, Query, TargetEntry};

/// Whether the other node computes the default of a column itself; `None` if the INSERT cannot be forwarded.
pub type IsOmitted<'a> = &'a dyn Fn(Ref<Query>, Ref<TargetEntry>) -> Option<bool>;

/// Edits `insert`, whose rows then have exactly its columns.
pub fn restore(insert: Ref<Query>, is_omitted: IsOmitted) -> Option<()> {
    let mut columns = Vec::new();
    for entry in insert.outputs() {
        columns.extend((!is_omitted(insert, entry)?).then_some(entry));
    }
    let from = tree::join_tree(insert);
    let list = tree::entries(insert).find(|(_, entry)| entry.kind() == EntryKind::Values);
    let (index, values) = match list {
        // The deparser prints nothing but the VALUES list of a query that has one.
        Some((index, entry)) => {
            (nodes!(from.fromlist).len() == 1 && from.quals.is_null() && !columns.is_empty()).then_some(())?;
            let rows = nodes!(entry.values_lists).lists().map(|row| {
                let mut cell =
                    |column: Ref<pg_sys::Var>| row.get(column.varattno as usize - 1).unwrap_or(column.node());
                columns.iter().map(|column| plain(tree::map_columns(column.value(), &mut cell))).collect()
            });
            let rows: Vec<Vec<NodeRef>> = rows.collect::<Option<_>>()?;
            let first = rows.first()?.clone();
            set!(
                entry,
                values_lists = NodeList::of_lists(rows.into_iter().map(NodeList::of)),
                eref = tree::alias("*VALUES*", first.len())
            );
            (index, first)
        }
        None => {
            let values: Vec<_> = columns.iter().map(|column| plain(column.value())).collect::<Option<_>>()?;
            let source = tree::new_entry(EntryKind::Subquery, tree::alias("*SELECT*", values.len()));
            set!(source, subquery = rows_of(insert, values.clone()));
            (insert.add_entry(source), values)
        }
    };
    let kept = [Some(index), Some(insert.resultRelation), field!(insert.onConflict).map(|it| it.exclRelIndex)];
    for (other, _) in tree::entries(insert).filter(|(other, _)| !kept.contains(&Some(*other))) {
        tree::replace_entry(insert, other, tree::blank_entry());
    }
    let columns = columns
        .into_iter()
        .zip(values)
        .zip(1..)
        .map(|((entry, value), number)| tree::with_value(entry, value.as_column(index, number)));
    set!(
        insert,
        targetList = Vec::from_iter(columns),
        jointree = tree::from([index], Vec::new()),
        override_ = OverridingKind::OVERRIDING_SYSTEM_VALUE
    );
    Some(())
}

/// `None` for an assignment to a field or an element. An explicit cast would truncate a string that the assignment rejects.
fn plain(value: NodeRef) -> Option<NodeRef> {
    let value = value.without_implicit_casts();
    let assigns_part = matches!(value.view(), View::FieldStore(_))
        || value.cast::<pg_sys::SubscriptingRef>().is_some_and(|part| !part.refassgnexpr.is_null());
    (!assigns_part).then_some(value)
}

/// The subquery that computes the rows.
fn rows_of(insert: Ref<Query>, values: Vec<NodeRef>) -> Ref<Query> {
    let select = insert.shallow_copy();
    for (index, entry) in tree::entries(insert) {
        if index == insert.resultRelation || entry.relation_kind() == RelKind::COMPOSITE_TYPE {
            tree::replace_entry(select, index, tree::blank_entry());
        }
    }
    set!(select, commandType = Command::Select, resultRelation = 0, targetList = tree::target_list(values));
    set!(select, returningList = Nil, onConflict = Nil, withCheckOptions = Nil, cteList = Nil, hasModifyingCTE = false);
    let select = select.copy();
    nest(select.node(), 0);
    select
}

/// Adds a level to the references to CTEs that are at least `depth` levels up.
fn nest(node: NodeRef, depth: u32) {
    for entry in node.as_query().into_iter().flat_map(|query| query.entries()) {
        if entry.is_cte() && entry.ctelevelsup >= depth {
            set!(entry, ctelevelsup = entry.ctelevelsup + 1);
        }
    }
    node.for_each_child(|child| nest(child, depth + u32::from(child.as_query().is_some())));
}
