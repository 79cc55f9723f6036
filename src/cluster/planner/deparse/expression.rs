//! The SQL of planned expressions.

use super::{normalize, verify};
use crate::pg::node::{EntryKind, NodeRef, Ref, construct, copy_with, field, make, nodes};
use crate::pg::pg_sys::RangeTblEntry;
use crate::pg::{LockMode, server};
use std::ffi::CString;

/// The name of a table in a join, by its range table index.
pub fn table_name(index: i32) -> String {
    format!("t{index}")
}

/// The name of a subquery's column, counted from 1. ORDER BY must not confuse it with a column of a table.
pub fn column_name(number: usize) -> String {
    format!("orochi_column_{number}")
}

fn column_names(count: usize) -> impl Iterator<Item = NodeRef> {
    (1..=count).map(|number| construct::name(&column_name(number)))
}

/// An entry for a [`Namespace`] whose columns have the types of these expressions.
pub fn derived_table(columns: impl Iterator<Item = NodeRef>) -> Ref<RangeTblEntry> {
    let outputs =
        Vec::from_iter(columns.zip(1..).map(|(column, number)| column.as_null().as_target(number, "column").node()));
    let names = construct::alias(c"derived", column_names(outputs.len()));
    make!(RangeTblEntry, rtekind = EntryKind::Subquery, subquery = make!(Query, targetList = outputs), eref = names)
}

/// The tables and subqueries that expressions may refer to, with their range table indexes. Columns are qualified by [`table_name`] if
/// there are several.
pub struct Namespace(pub Vec<(i32, Ref<RangeTblEntry>)>);

impl Namespace {
    /// `expression` must be shippable, and its hoisted parts replaced.
    pub fn deparse(&self, expression: NodeRef) -> String {
        let expression = normalize(self.renumber(expression));
        server::with_portable_settings(|| {
            let text = expression.deparse_over(&self.range_table());
            if cfg!(debug_assertions) {
                verify::expression(expression, &text, &self.0.iter().map(from_item).collect::<Vec<_>>());
            }
            text
        })
    }

    fn renumber(&self, node: NodeRef) -> NodeRef {
        let Some(column) = node.as_var() else { return node.map_children(&mut |child| self.renumber(child)) };
        let position = self.0.iter().position(|(index, _)| *index == column.varno);
        copy_with!(column, varno = position.map_or(0, |position| position as i32 + 1), varnosyn = 0).node()
    }

    /// The deparser reads only the kind, the relation and the names of an entry.
    fn range_table(&self) -> Vec<Ref<RangeTblEntry>> {
        let entries = self.0.iter().map(|&(index, entry)| {
            let name = CString::new(table_name(index)).unwrap_or_default();
            let (kind, columns) = match entry.is_relation() {
                true => (EntryKind::Relation, 0),
                false => (EntryKind::Values, field!(entry.eref).map_or(0, |names| nodes!(names.colnames).len())),
            };
            let names = construct::alias(&name, column_names(columns));
            make!(RangeTblEntry, rtekind = kind, relid = entry.relid, relkind = entry.relkind, eref = names)
        });
        entries.collect()
    }
}

/// An item of FROM with the same columns as an entry.
fn from_item((index, entry): &(i32, Ref<RangeTblEntry>)) -> String {
    let Some(subquery) = field!(entry.subquery) else {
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
