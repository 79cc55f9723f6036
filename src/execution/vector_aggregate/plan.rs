//! The plan representation of VectorAggregate: grouping keys and aggregates.
//!
//! The plan's `custom_scan_tlist` is the child's output followed by the aggregates, so that setrefs.c turns what the node puts out into references
//! to these places. `custom_exprs` holds the arguments of the aggregates and the conditions of their FILTER clauses, which setrefs.c turns into
//! references to the child's output; `custom_private` holds a [`Shape`](super::shape::Shape).

use super::functions::check_supported;
use super::key_types::equality_of;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Aggref, GroupingFunc, Node, NodeTag};
use pgrx::pg_guard;
use std::ffi::c_void;

/// setrefs.c finds the columns of a custom node by `equal()`, which would give two calls of `random()` one value.
pub const VOLATILE_KEY: &str = "a volatile grouping expression";

/// What a node takes and gives.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Rows become results.
    #[default]
    Whole,
    /// Rows become states, which another node of this kind puts together.
    Partial,
    /// States become results.
    Final,
}

/// A grouping of a child's output.
pub struct Grouping {
    /// Columns of the child that are keys, in order.
    pub keys: Vec<usize>,
    /// The different aggregates.
    pub calls: Vec<*mut Aggref>,
    /// The different calls of GROUPING.
    pub questions: Vec<*mut GroupingFunc>,
}

/// Looks for what the expressions need besides the keys.
struct Search<'a> {
    child: &'a [*mut Node],
    keys: Vec<usize>,
    calls: Vec<*mut Aggref>,
    questions: Vec<*mut GroupingFunc>,
    missing: bool,
}

impl Grouping {
    /// How `output` and `having` come out of the child's columns, grouped by `groups`. An error says what keeps it from being vectorised.
    ///
    /// # Safety
    /// Lists of expressions of the query that is being planned; here and below each node has the type that its tag says.
    pub unsafe fn find(
        child: &[*mut Node],
        groups: &[*mut Node],
        output: &[*mut Node],
    ) -> Result<Grouping, &'static str> {
        // SAFETY: the caller's promise.
        unsafe {
            let mut search =
                Search { child, keys: Vec::new(), calls: Vec::new(), questions: Vec::new(), missing: false };
            for group in groups {
                let place = search.place(*group).ok_or("a grouping expression that the input does not provide")?;
                search.add_key(place);
            }
            for expression in output {
                visit(*expression, (&raw mut search).cast());
            }
            if search.missing {
                return Err("an expression that the input does not provide");
            }
            for key in &search.keys {
                let expression = child[*key];
                if pg_sys::contain_volatile_functions(expression) {
                    return Err(VOLATILE_KEY);
                }
                equality_of(expression).ok_or("a grouping expression of a type or collation that is not vectorized")?;
            }
            if search.keys.len() > 60 {
                return Err("more than 60 grouping expressions");
            }
            search.calls.iter().try_for_each(|call| check_supported(Ref::of(*call)))?;
            Ok(Grouping { keys: search.keys, calls: search.calls, questions: search.questions })
        }
    }
}

impl Search<'_> {
    /// The child's column that an expression is.
    unsafe fn place(&self, expression: *mut Node) -> Option<usize> {
        // SAFETY: both are expressions.
        self.child.iter().position(|known| unsafe { pg_sys::equal(known.cast(), expression.cast()) })
    }

    fn add_key(&mut self, place: usize) {
        if !self.keys.contains(&place) {
            self.keys.push(place);
        }
    }
}

/// Walks an expression down to aggregates and to what the child computes, which becomes a key: what is not grouped by, but may stand beside
/// aggregates, depends on what is, so that it makes no further groups.
#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `find` with its search, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(search) = context.cast::<Search<'_>>().as_mut().filter(|_| !node.is_null()) else { return false };
        if (*node).type_ == NodeTag::T_Aggref {
            let call = node.cast::<Aggref>();
            if !search.calls.iter().any(|known| pg_sys::equal(known.cast(), node.cast())) {
                search.calls.push(call);
            }
            return false;
        }
        if (*node).type_ == NodeTag::T_GroupingFunc {
            let question = node.cast::<GroupingFunc>();
            if !search.questions.iter().any(|known| pg_sys::equal(known.cast(), node.cast())) {
                search.questions.push(question);
            }
            return false;
        }
        if let Some(place) = search.place(node) {
            search.add_key(place);
            return false;
        }
        if matches!((*node).type_, NodeTag::T_Var | NodeTag::T_PlaceHolderVar) {
            search.missing = true;
            return true;
        }
        pg_sys::expression_tree_walker(node, Some(visit), context)
    }
}

/// The column of a child that has the states of an aggregate.
///
/// # Safety
/// As for [`Grouping::find`].
pub unsafe fn state_column(child: &[*mut Node], call: *mut Aggref) -> Option<usize> {
    // SAFETY: the caller's promise.
    child.iter().position(|known| unsafe {
        (**known).type_ == NodeTag::T_Aggref && (*known.cast::<Aggref>()).aggno == (*call).aggno
    })
}
