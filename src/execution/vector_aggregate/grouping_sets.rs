//! GROUPING SETS, ROLLUP and CUBE.
//!
//! Rows are first grouped by all keys, and those states are then combined for each set. The set number is an extra key,
//! which distinguishes an omitted key from a NULL in the data. With DISTINCT or holistic aggregates, each row is added once per set instead.

use super::partitions::Layout;
use super::plan::Grouping;
use super::state::State;
use crate::pg::compat;
use crate::pg::node::{NodeList, NodeRef, Planner, nodes};
use crate::pg::pg_sys::SortGroupClause;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::KeyValue;
use orochi_kernels::batch::{Column, Kind, Values};
use std::rc::Rc;

/// How the number of a set is held.
pub const NUMBER: Kind = Kind::Word(8);

/// A reason for fallback: setrefs.c leaves constants in a custom scan's target list, so such a key would never be NULL.
pub const CONSTANT_KEY: &str = "a constant in grouping sets";

/// A query's grouping sets and the arguments of its GROUPING calls, as key indexes.
#[derive(Debug, Default)]
pub struct Sets {
    pub sets: Vec<Vec<usize>>,
    pub grouping_calls: Vec<Vec<usize>>,
}

impl Sets {
    /// Those of a query whose aggregation is known; nothing if it has none.
    pub fn find(
        root: Planner,
        grouping: &Grouping,
        child: &[NodeRef],
        groups: &[NodeRef],
    ) -> Result<Self, &'static str> {
        let query = root.query();
        let sets = nodes!(query.groupingSets);
        if sets.is_empty() {
            return if grouping.grouping_calls.is_empty() {
                Ok(Self::default())
            } else {
                Err("GROUPING without grouping sets")
            };
        }
        let clauses = root.group_clauses().items::<SortGroupClause>();
        let mut references: Vec<(u32, usize)> = Vec::new();
        for (clause, group) in clauses.zip(groups.iter().copied()) {
            if group.as_const().is_some() {
                return Err(CONSTANT_KEY);
            }
            let key = grouping.keys.iter().position(|key| child[*key].equals(group));
            let key = key.ok_or("a grouping expression that the input does not provide")?;
            if references.iter().any(|known| known.1 == key) {
                return Err("grouping sets with duplicate expressions");
            }
            references.push((clause.tleSortGroupRef, key));
        }
        if references.len() != grouping.keys.len() || references.is_empty() {
            return Err("grouping sets combined with other grouping expressions");
        }
        let keys = |list: NodeList| {
            let key = |reference: i32| references.iter().find(|known| known.0 == reference as u32).map(|known| known.1);
            list.ints().into_iter().map(key).collect::<Option<Vec<usize>>>()
        };
        let unknown = "a grouping set of unknown expressions";
        let sets = sets.lists().map(keys).collect::<Option<_>>().ok_or(unknown)?;
        let grouping_calls = grouping.grouping_calls.iter().map(|&grouping_call| keys(nodes!(grouping_call.refs)));
        Ok(Self { sets, grouping_calls: grouping_calls.collect::<Option<_>>().ok_or(unknown)? })
    }
}

/// An expression above an aggregation as its input names it. PostgreSQL 18 marks the columns that grouping sets can make NULL.
pub fn as_below(root: Planner, expression: NodeRef) -> NodeRef {
    // SAFETY: it reads two well-formed nodes, and returns the expression or a copy.
    unsafe { NodeRef::new(compat::without_group_marks(root.raw(), expression.raw())) }.unwrap_or(expression)
}

/// The child's columns, and calls of GROUPING, as expressions above name them.
pub fn names_above(root: Planner, columns: &[NodeRef], above: &[NodeRef]) -> Vec<NodeRef> {
    let mut names = columns.to_vec();
    // SAFETY: only reads the planner's query.
    if unsafe { compat::marks_groups(root.raw()) } {
        above.iter().for_each(|expression| find_names(root, *expression, columns, &mut names));
    }
    names
}

fn find_names(root: Planner, node: NodeRef, columns: &[NodeRef], names: &mut [NodeRef]) {
    if node.as_aggref().is_some() {
        return;
    }
    let below = as_below(root, node);
    match columns.iter().position(|column| column.equals(below)) {
        Some(index) => names[index] = node,
        None => node.for_each_child(|child| find_names(root, child, columns, names)),
    }
}

impl State {
    /// The result of GROUPING for a group: one bit per argument, set if the group's set omits it.
    pub fn grouping_mask(&self, group: usize, grouping_call: &[usize]) -> i64 {
        let KeyValue::Word(number) = self.table.groups.key(group, self.keys.len()) else { return 0 };
        let Some(set) = self.sets.get(number as usize) else { return 0 };
        grouping_call.iter().fold(0, |bits, key| bits << 1 | i64::from(!set.contains(key)))
    }
}

/// The number of a set in all rows.
pub fn number_column(number: usize) -> Rc<Column> {
    Rc::new(Column { values: Values::Words(vec![number as i64].into()), nulls: Selection::none(), same: true })
}

/// All key columns for one set: those that it has, NULL for the others, and its number.
pub fn keys_of_set(
    layout: &Layout,
    number: usize,
    present: impl IntoIterator<Item = (usize, Rc<Column>)>,
) -> Vec<Rc<Column>> {
    let mut keys = vec![None; layout.keys.len() - 1];
    present.into_iter().for_each(|(key, column)| keys[key] = Some(column));
    let keys = keys
        .into_iter()
        .zip(&layout.keys)
        .map(|(column, (kind, _))| column.unwrap_or_else(|| Rc::new(Column::null(*kind))));
    keys.chain([number_column(number)]).collect()
}

/// An aggregate's argument with the child's `columns` replaced by their [`names_above`], under which setrefs.c finds them.
pub fn renamed(expression: NodeRef, columns: &[NodeRef], names: &[NodeRef]) -> NodeRef {
    match columns.iter().position(|column| column.equals(expression)) {
        Some(column) => names[column],
        None => expression.map_children(&mut |child| renamed(child, columns, names)),
    }
}
