//! The SQL of planned expressions.

use super::{normalize, verify};
use crate::pg::compat::list;
use crate::pg::node::plan_tree;
use crate::pg::node::{NodeRef, Ref, list_of};
use crate::pg::pg_sys::{self, NodeTag, RTEKind, RangeTblEntry, Var};
use crate::pg::{LockMode, server};
use std::ffi::{CStr, CString};

/// The name of a table in a join, by its range table index.
pub fn table_name(index: i32) -> String {
    format!("t{index}")
}

/// The name of a subquery's column, counted from 1. ORDER BY must not confuse it with a column of a table.
pub fn column_name(number: usize) -> String {
    format!("orochi_column_{number}")
}

/// An entry for a [`Namespace`] whose columns have the types of these expressions.
pub fn derived_table(columns: impl Iterator<Item = NodeRef>) -> Ref<RangeTblEntry> {
    let outputs =
        Vec::from_iter(columns.zip(1..).map(|(column, number)| column.as_null().as_target(number, "column").node()));
    // SAFETY: both nodes have their tags, and their lists are new.
    unsafe {
        let names = list((1..=outputs.len()).map(|number| plan_tree::string(&column_name(number))));
        let query = pg_sys::Query { type_: NodeTag::T_Query, targetList: list_of(outputs), ..Default::default() };
        Ref::alloc(RangeTblEntry {
            type_: NodeTag::T_RangeTblEntry,
            rtekind: RTEKind::RTE_SUBQUERY,
            subquery: Ref::alloc(query).raw(),
            eref: pg_sys::makeAlias(c"derived".as_ptr(), names),
            ..Default::default()
        })
    }
}

/// The tables and subqueries that expressions may refer to, with their range table indexes. Columns are qualified by [`table_name`] if
/// there are several.
pub struct Namespace(pub Vec<(i32, Ref<RangeTblEntry>)>);

impl Namespace {
    /// `expression` must be shippable, and its hoisted parts replaced.
    pub fn deparse(&self, expression: NodeRef) -> String {
        let expression = normalize(self.renumber(expression));
        server::with_portable_settings(|| {
            // SAFETY: every Var now refers to an entry of the context; the result is a terminated string.
            let text = unsafe {
                CStr::from_ptr(pg_sys::deparse_expression(expression.raw(), self.context(), self.0.len() > 1, true))
            };
            let text = text.to_string_lossy().into_owned();
            if cfg!(debug_assertions) {
                verify::expression(expression, &text, &self.0.iter().map(from_item).collect::<Vec<_>>());
            }
            text
        })
    }

    fn renumber(&self, node: NodeRef) -> NodeRef {
        let Some(column) = node.get::<Var>() else { return node.map_children(&mut |child| self.renumber(child)) };
        let position = self.0.iter().position(|(index, _)| *index == column.varno);
        // SAFETY: a copy of a well-formed Var.
        unsafe {
            NodeRef::alloc(Var { varno: position.map_or(0, |position| position as i32 + 1), varnosyn: 0, ..column })
        }
    }

    fn context(&self) -> *mut pg_sys::List {
        // SAFETY: the deparser reads only the kind, the relation and the names of an entry, and only the range table of the statement.
        unsafe {
            let entries = self.0.iter().map(|(index, entry)| {
                let name = CString::new(table_name(*index)).unwrap_or_default();
                let is_table = entry.rtekind == RTEKind::RTE_RELATION;
                let columns = 1..=if is_table { 0 } else { pg_sys::list_length((*entry.eref).colnames) as usize };
                Ref::alloc(RangeTblEntry {
                    type_: NodeTag::T_RangeTblEntry,
                    rtekind: if is_table { RTEKind::RTE_RELATION } else { RTEKind::RTE_VALUES },
                    relid: entry.relid,
                    relkind: entry.relkind,
                    eref: pg_sys::makeAlias(
                        name.as_ptr(),
                        list(columns.map(|number| plan_tree::string(&column_name(number)))),
                    ),
                    ..Default::default()
                })
            });
            let entries: Vec<_> = entries.collect();
            let names = list(entries.iter().map(|entry| (*entry.eref).aliasname));
            let rtable = list_of(entries.into_iter().map(Ref::node));
            let mut statement = pg_sys::PlannedStmt { type_: NodeTag::T_PlannedStmt, rtable, ..Default::default() };
            pg_sys::deparse_context_for_plan_tree(&mut statement, names)
        }
    }
}

/// An item of FROM with the same columns as an entry.
fn from_item((index, entry): &(i32, Ref<RangeTblEntry>)) -> String {
    let Some(subquery) = crate::pg::node::field!(entry.subquery) else {
        return format!(
            "{} AS {}",
            crate::pg::OpenRel::table(entry.relid, LockMode::NoLock).rel().sql_name(),
            table_name(*index)
        );
    };
    let columns = subquery.outputs().zip(1..).map(|(output, number)| {
        format!("{} AS {}", Namespace(Vec::new()).deparse(output.value().as_null()), column_name(number))
    });
    format!("(SELECT {}) AS {}", columns.collect::<Vec<_>>().join(", "), table_name(*index))
}
