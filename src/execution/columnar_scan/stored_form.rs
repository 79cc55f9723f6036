//! Finds calls of the functions that report how a value is stored, such as `pg_column_size`.
//!
//! Stripes and batches hold detoasted or re-rendered values. A value can reach such a call through any level of a statement, and pass through
//! the vectorized nodes above another table's scan. So one call keeps PostgreSQL's scans for all heaps of the statement.

use crate::pg::catalog::{self, expressions};
use crate::pg::memory::Context;
use crate::pg::node::{NodeRef, Planner, View, child, field, nodes};
use crate::pg::pg_sys::{self, Oid, PlannerGlobal, PlannerInfo};
use crate::pg::server::function_language;
use std::cell::Cell;

/// From PostgreSQL 17 on.
const F_PG_COLUMN_TOAST_CHUNK_ID: u32 = 6316;
const FUNCTIONS: [u32; 3] = [pg_sys::F_PG_COLUMN_SIZE, pg_sys::F_PG_COLUMN_COMPRESSION, F_PG_COLUMN_TOAST_CHUNK_ID];
const NAME_PREFIX: &[u8] = b"pg_column_";

thread_local! {
    /// The last statement that was searched, and the result.
    static LAST_SEARCH: Cell<Option<(*mut PlannerGlobal, bool)>> = const { Cell::new(None) };
}

/// Lives in the planner's memory, whose addresses a later statement can reuse.
struct Invalidation;

impl Drop for Invalidation {
    fn drop(&mut self) {
        LAST_SEARCH.set(None);
    }
}

/// Whether the statement that is being planned may inspect the stored form of a value.
pub(super) fn is_inspected(root: Planner) -> bool {
    if let Some((statement, result)) = LAST_SEARCH.get()
        && statement == root.glob
    {
        return result;
    }
    let result = Search::default().statement(root);
    Context::current().own(Invalidation);
    LAST_SEARCH.set(Some((root.glob, result)));
    result
}

#[derive(Default)]
struct Search {
    /// User-defined functions.
    visited: Vec<Oid>,
}

impl Search {
    /// Planning has moved some expressions out of the query tree: those of subplans, and those of UNION ALL branches.
    fn statement(&mut self, root: Planner) -> bool {
        let levels = std::iter::successors(Some(root), |&level| field!(level.parent_root));
        let subplans = field!(root.glob).map(|global| nodes!(global.subroots)).unwrap_or_default();
        levels.chain(subplans.items::<PlannerInfo>()).any(|level| {
            self.tree(level.query().node()) || child!(level.append_rel_list).is_some_and(|links| self.tree(links))
        })
    }

    fn tree(&mut self, tree: NodeRef) -> bool {
        tree.contains(&mut |node| node.functions().into_iter().any(|function| self.call(node, function)))
    }

    /// A function that is not inlined gets its arguments as they are stored, too.
    fn call(&mut self, call: NodeRef, function: Oid) -> bool {
        if !catalog::is_user_defined(function) {
            return FUNCTIONS.contains(&function.to_u32());
        }
        if self.visited.contains(&function) {
            return false;
        }
        self.visited.push(function);
        if function_language::is_compiled(function) {
            return false;
        }
        if let Some(body) = expressions::standard_body(function) {
            return self.tree(body);
        }
        let source = expressions::function_source(function);
        if source.to_bytes().windows(NAME_PREFIX.len()).any(|word| word.eq_ignore_ascii_case(NAME_PREFIX)) {
            return true;
        }
        // Inlining reveals the functions that the body calls.
        let is_inlinable =
            matches!(call.view(), View::FuncExpr(_) | View::OpExpr(_)) && function_language::is_sql(function);
        is_inlinable && self.tree(call.map_children(&mut with_placeholder).planned())
    }
}

/// Replaces arguments by columns, so that inlining evaluates none of them.
fn with_placeholder(argument: NodeRef) -> NodeRef {
    match argument.view() {
        View::List(_) | View::NamedArgExpr(_) => argument.map_children(&mut with_placeholder),
        _ => argument.as_column(1, 1),
    }
}
