//! GROUPING SETS, ROLLUP and CUBE.
//!
//! Rows are first grouped by all keys, and those states are then combined for each set. The set number is an extra key,
//! which distinguishes an omitted key from a NULL in the data. With DISTINCT or holistic aggregates, each row is added once per set instead.

use super::partitions::Layout;
use super::plan::Grouping;
use super::state::State;
use crate::pg::node::NodeRef;
use std::rc::Rc;

use crate::pg::compat::{self, int_list, pointers};
use crate::pg::pg_sys::{self, List, Node, NodeTag, PlannerInfo, SortGroupClause};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::KeyValue;
use orochi_kernels::batch::{Column, Kind, Values};
use pgrx::pg_guard;
use std::ffi::c_void;

/// How the number of a set is held.
pub const NUMBER: Kind = Kind::Word(8);

/// A reason for fallback: setrefs.c leaves constants in a custom scan's target list, so such a key would never be NULL.
pub const CONSTANT_KEY: &str = "a constant in grouping sets";

/// The sets of a query, and what its calls of GROUPING ask, by the numbers of keys.
#[derive(Debug, Default)]
pub struct Sets {
    pub sets: Vec<Vec<usize>>,
    pub questions: Vec<Vec<usize>>,
}

impl Sets {
    /// Those of a query whose aggregation is known; nothing if it has none.
    ///
    /// # Safety
    /// `grouping` must be that of the query's groups over a child with these columns; `groups` are the query's grouping expressions.
    pub unsafe fn find(
        root: *mut PlannerInfo,
        grouping: &Grouping,
        child: &[*mut Node],
        groups: &[*mut Node],
    ) -> Result<Self, &'static str> {
        // SAFETY: the caller's promise; there is a clause for each grouping expression.
        unsafe {
            let sets = (*(*root).parse).groupingSets;
            if sets.is_null() {
                return if grouping.questions.is_empty() {
                    Ok(Self::default())
                } else {
                    Err("GROUPING without grouping sets")
                };
            }
            let clauses = pointers::<SortGroupClause>(compat::group_clauses(root));
            let mut references: Vec<(u32, usize)> = Vec::new();
            for (clause, group) in clauses.iter().zip(groups) {
                if (**group).type_ == NodeTag::T_Const {
                    return Err(CONSTANT_KEY);
                }
                let key = grouping.keys.iter().position(|key| pg_sys::equal(child[*key].cast(), group.cast()));
                let key = key.ok_or("a grouping expression that the input does not provide")?;
                if references.iter().any(|known| known.1 == key) {
                    return Err("grouping sets with duplicate expressions");
                }
                references.push(((**clause).tleSortGroupRef, key));
            }
            if references.len() != grouping.keys.len() || references.is_empty() {
                return Err("grouping sets combined with other grouping expressions");
            }
            let keys = |list: *mut List| {
                let key =
                    |reference: i32| references.iter().find(|known| known.0 == reference as u32).map(|known| known.1);
                int_list(list).into_iter().map(key).collect::<Option<Vec<usize>>>()
            };
            let unknown = "a grouping set of unknown expressions";
            let sets = pointers::<List>(sets).into_iter().map(keys).collect::<Option<_>>().ok_or(unknown)?;
            let questions = grouping.questions.iter().map(|question| keys((**question).refs));
            Ok(Self { sets, questions: questions.collect::<Option<_>>().ok_or(unknown)? })
        }
    }
}

/// An expression above an aggregation as the child of that one knows it. From 18 on columns are marked where grouping sets may make them NULL.
///
/// # Safety
/// `expression` must be one of the query that `root` plans.
pub unsafe fn as_below(root: *mut PlannerInfo, expression: *mut Node) -> *mut Node {
    // SAFETY: the caller's promise.
    unsafe { compat::without_group_marks(root, expression) }
}

/// The child's columns, and calls of GROUPING, as expressions above name them.
///
/// # Safety
/// As for [`as_below`], of all expressions.
pub unsafe fn names_above(root: *mut PlannerInfo, columns: &[*mut Node], above: &[*mut Node]) -> Vec<*mut Node> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut search = Names { root, columns, found: columns.to_vec() };
        if compat::marks_groups(root) {
            for expression in above {
                name(*expression, (&raw mut search).cast());
            }
        }
        search.found
    }
}

/// Looks for the names of columns.
struct Names<'a> {
    root: *mut PlannerInfo,
    columns: &'a [*mut Node],
    found: Vec<*mut Node>,
}

#[pg_guard]
unsafe extern "C-unwind" fn name(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `names_above` with its search, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(search) = context.cast::<Names<'_>>().as_mut().filter(|_| !node.is_null()) else { return false };
        if (*node).type_ == NodeTag::T_Aggref {
            return false;
        }
        let below = as_below(search.root, node);
        match search.columns.iter().position(|column| pg_sys::equal(column.cast(), below.cast())) {
            Some(place) => {
                search.found[place] = node;
                false
            }
            None => pg_sys::expression_tree_walker(node, Some(name), context),
        }
    }
}

impl State {
    /// What a call of GROUPING gives for a group: a bit for each expression, 1 if its set leaves it out.
    pub fn answer(&self, group: usize, question: &[usize]) -> i64 {
        let KeyValue::Word(number) = self.table.groups.key(group, self.keys.len()) else { return 0 };
        let Some(set) = self.sets.get(number as usize) else { return 0 };
        question.iter().fold(0, |bits, key| bits << 1 | i64::from(!set.contains(key)))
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
