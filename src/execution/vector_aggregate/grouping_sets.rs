//! GROUPING SETS, ROLLUP and CUBE.
//!
//! Rows are first grouped by all keys, and those states are then combined for each set. The set number is an extra key,
//! which distinguishes an omitted key from a NULL in the data.

use super::plan::Grouping;
use super::spill::merge_states;
use super::state::{State, short};
use crate::execution::records::{self, Records};
use crate::pg::compat::{self, int_list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, List, Node, NodeTag, PlannerInfo, SortGroupClause};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::KeyValue;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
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
    /// Makes the groups of sets without keys, which there are also if there are no rows.
    pub fn add_empty_sets(&mut self) -> Result<(), OrochiError> {
        let nulls: Vec<Column> = self.key_types.iter().map(|(kind, _)| Column::null(*kind)).collect();
        let mut groups = Box::new([0; MAX_ROWS]);
        for (number, _) in self.sets.iter().enumerate().filter(|(_, keys)| keys.is_empty()) {
            let number = number_column(number);
            let columns: Vec<&Column> = nulls.iter().take(self.keys.len()).chain(Some(&number)).collect();
            self.groups.assign(&columns, &Selection::first(1), &mut groups).map_err(short)?;
        }
        for aggregate in &mut self.aggregates {
            aggregate.grow(self.groups.len()).map_err(short)?;
        }
        Ok(())
    }

    /// Adds records of keys and states to the groups of each set.
    pub fn merge_sets(&mut self, records: &Records) -> Result<(), OrochiError> {
        let mut readers = records.readers()?;
        let kinds: Vec<Kind> = self.key_types.iter().take(self.keys.len()).map(|(kind, _)| *kind).collect();
        let mut columns =
            kinds.iter().map(|kind| records::gather(&mut readers, *kind)).collect::<Result<Vec<_>, _>>()?;
        // As dictionary entries, the values are interned once for all sets.
        for column in &mut columns {
            if let Values::Bytes(bytes) = &mut column.values {
                bytes.codes.get_or_insert_with(|| (0..bytes.starts.len() as u16).collect());
            }
        }
        let nulls: Vec<Column> = kinds.iter().map(|kind| Column::null(*kind)).collect();
        for (number, keys) in self.sets.iter().enumerate() {
            let number = number_column(number);
            let known = columns.iter().zip(&nulls).enumerate();
            let known = known.map(|(key, (column, null))| if keys.contains(&key) { column } else { null });
            let columns: Vec<&Column> = known.chain(Some(&number)).collect();
            merge_states(&mut self.groups, &mut self.aggregates, &mut self.server, &columns, readers.clone())?;
        }
        Ok(())
    }

    /// What a call of GROUPING gives for a group: a bit for each expression, 1 if its set leaves it out.
    pub fn answer(&self, group: usize, question: &[usize]) -> i64 {
        let KeyValue::Word(number) = self.groups.key(group, self.keys.len()) else { return 0 };
        let Some(set) = self.sets.get(number as usize) else { return 0 };
        question.iter().fold(0, |bits, key| bits << 1 | i64::from(!set.contains(key)))
    }
}

/// The number of a set in all rows.
fn number_column(number: usize) -> Column {
    Column { values: Values::Words(vec![number as i64].into()), nulls: Selection::none(), same: true }
}
