//! The SELECT for a shipped relation.

use super::limit_pushdown;
use super::predicate_pushdown::Deparser;
use super::relation::{Branch, Filter, KeyGrouping, ShippedRel, Source};
use crate::cluster::executor::exchange;
use crate::cluster::executor::remote_query::{ColumnFormat, RemoteQuery};
use crate::cluster::planner::deparse::expression::{column_name, table_name};
use crate::cluster::planner::deparse::template;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Planner, Ref};
use crate::pg::{LockMode, OpenRel};

/// A clause of conditions that all have to hold, with a leading space; empty if there are none.
pub fn conjunction(keyword: &str, conditions: &[String]) -> String {
    if conditions.is_empty() { String::new() } else { format!(" {keyword} {}", conditions.join(" AND ")) }
}

/// GROUP BY with these output positions, counted from 1.
pub fn group_by(positions: impl Iterator<Item = usize>) -> String {
    let positions: Vec<_> = positions.map(|position| position.to_string()).collect();
    if positions.is_empty() { String::new() } else { format!(" GROUP BY {}", positions.join(", ")) }
}

pub(super) struct Select<'a> {
    root: Planner,
    rel: &'a ShippedRel,
    /// For the select list and the clauses after WHERE, which are deparsed first.
    pub deparser: Deparser,
}

impl<'a> Select<'a> {
    pub fn new(root: Planner, rel: &'a ShippedRel) -> Self {
        Self { root, rel, deparser: Deparser::of(root, rel) }
    }

    /// `tail` follows the WHERE clause.
    pub fn finish(mut self, outputs: Vec<(String, ColumnFormat)>, tail: &str) -> Option<RemoteQuery> {
        let (rel, sharding) = (self.rel, self.rel.sharding.as_ref()?);
        let is_table = matches!(rel.source, Source::Table) && rel.tables.iter().count() == 1;
        let from = if is_table { self.table(rel)? } else { self.joined(rel, &[])? };
        let (outputs, formats): (Vec<_>, Vec<_>) = outputs.into_iter().unzip();
        Some(RemoteQuery {
            template: format!("SELECT {} FROM {from}{tail}", outputs.join(", ")),
            columns: (1..).zip(formats).collect(),
            table: sharding.table,
            group: sharding.group.clone(),
            reader: rel.reader,
            is_cached: rel.has_single_key() || self.deparser.is_repeated(),
            may_write: rel.has_policies,
            parameters: self.deparser.parameters,
            key_filter: sharding.key_filter,
            inputs: rel.inputs.iter().map(|input| input.description()).collect(),
            ..RemoteQuery::default()
        })
    }

    /// A table with its own conditions.
    fn table(&mut self, table: &ShippedRel) -> Option<String> {
        let mut deparser =
            Deparser::new(self.root, table.tables).with_parameters(std::mem::take(&mut self.deparser.parameters));
        let conditions =
            deparser.deparse_all(&table.rel.restrictions().into_iter().map(Ref::condition).collect::<Vec<_>>())?;
        self.deparser.parameters = deparser.parameters;
        let name = super::unsharded_scan::name(self.root.entry(table.rel));
        let alias = if table.is_replicated() { String::new() } else { format!(" AS {}", template::alias(1)) };
        Some(format!("{name}{alias}{}", conjunction("WHERE", &conditions)))
    }

    /// FROM and WHERE of a join. Conditions are deparsed before the tables that they refer to, which select only the columns in use.
    fn joined(&mut self, rel: &ShippedRel, more: &[Filter]) -> Option<String> {
        let conditions = self.filters(&[&rel.filters, more].concat())?;
        Some(self.source(rel)? + &conjunction("WHERE", &conditions))
    }

    fn source(&mut self, rel: &ShippedRel) -> Option<String> {
        stack::check_depth();
        let index = rel.visible.iter().next()?;
        let subquery = match &rel.source {
            Source::Join { sides: [left, right], on, is_outer } => {
                let on = conjunction("AND", &self.filters(on)?);
                let keyword = if *is_outer { "LEFT JOIN" } else { "JOIN" };
                return Some(format!("({} {keyword} {} ON true{on})", self.source(left)?, self.source(right)?));
            }
            Source::Exchange(input) => {
                return Some(exchange::sql::consuming(
                    &input.description().placeholder(),
                    &table_name(index),
                    &input.columns,
                ));
            }
            Source::Subquery(grouping) => {
                let query = of_groups(grouping, &grouping.outputs(), std::mem::take(&mut self.deparser.parameters))?;
                self.deparser.parameters = query.parameters;
                let names = Vec::from_iter((1..=query.columns.len()).map(column_name)).join(", ");
                return Some(format!("({}) AS {} ({names})", query.template, table_name(index)));
            }
            Source::UnionAll(branches) => {
                let deparse = |Branch { table, columns }: &Branch| {
                    let open = OpenRel::table(self.root.entry(table.rel).relid, LockMode::NoLock);
                    let output = |(number, column): &(i16, i16)| {
                        format!("{} AS {}", open.rel().sql_column(*column), column_name(*number as usize))
                    };
                    let outputs: Vec<_> = columns.iter().map(output).collect();
                    Some(format!("SELECT {} FROM {}", outputs.join(", "), self.table(table)?))
                };
                branches.iter().map(deparse).collect::<Option<Vec<_>>>()?.join(" UNION ALL ")
            }
            Source::Table => {
                // With a semijoin as its filter, `rel` is a join relation.
                let table = ShippedRel::of(self.root.base_rels().into_iter().find(|table| table.index() == index)?)?;
                let open = OpenRel::table(self.root.entry(table.rel).relid, LockMode::NoLock);
                let used = self.deparser.columns.iter().filter(|(relation, _)| *relation == index);
                let columns: Vec<_> = used.map(|(_, column)| open.rel().sql_column(*column)).collect();
                format!("SELECT {} FROM {}", columns.join(", "), self.table(&table)?)
            }
        };
        Some(format!("({subquery}) AS {}", table_name(index)))
    }

    fn filters(&mut self, filters: &[Filter]) -> Option<Vec<String>> {
        let deparse = |filter: &Filter| match filter {
            Filter::Condition(condition) => self.deparser.deparse(*condition),
            Filter::Exists { rows, on, is_negated } => Some(format!(
                "{}EXISTS (SELECT FROM {})",
                if *is_negated { "NOT " } else { "" },
                self.joined(rows, on)?
            )),
        };
        filters.iter().map(deparse).collect()
    }
}

/// The query for complete groups. It returns `outputs`, then the keys that are not among them. `parameters` are those numbered so far.
pub(super) fn of_groups(grouping: &KeyGrouping, outputs: &[NodeRef], parameters: Vec<NodeRef>) -> Option<RemoteQuery> {
    let mut select = Select::new(grouping.root, &grouping.input);
    select.deparser.parameters = parameters;
    let mut outputs = outputs.to_vec();
    let mut tail = group_by(grouping.keys.iter().map(|key| key.intern(&mut outputs) + 1));
    let outputs = select.deparser.deparse_outputs(&outputs)?.into_iter().zip(1..);
    // ORDER BY must not confuse these names with those of input columns.
    let outputs =
        outputs.map(|(output, number)| (format!("{output} AS orochi_group_{number}"), ColumnFormat::Value)).collect();
    tail += &conjunction("HAVING", &select.deparser.deparse_all(&grouping.having)?);
    tail += &limit_pushdown::of_groups(grouping.root, &mut select.deparser).unwrap_or_default();
    select.finish(outputs, &tail)
}
