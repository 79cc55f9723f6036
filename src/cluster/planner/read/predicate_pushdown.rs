//! Predicate pushdown: decides which planned expressions are shippable, and deparses them.
//!
//! In `at > now() AND my_check(v)`, `now()` is evaluated once on the coordinator, so all nodes use the same cutoff: `at > $1`.
//! A stable `my_check(v)` stays a local filter. Nodes apply row security themselves, before any condition that could leak a row.

use super::estimate;
use super::relation::{Input, ShippedRel};
use crate::cluster::executor::remote_query::executor_parameters;
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter};
use crate::cluster::planner::deparse::expression::{Namespace, derived_table};
use crate::cluster::planner::function_effects::Settings;
use crate::cluster::planner::shippable::hoisting::{Hoisting, Origin};
use crate::cluster::planner::shippable::{self, Shippability, settings};
use crate::pg::node::{NodeRef, Planner, Ref, Relids, child};
use crate::pg::pg_sys::{ParamKind, RangeTblEntry};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// With fewer pages on this node, fetching a subquery's tables once is faster than a round trip for each outer row.
const FEW_PAGES: f64 = 16.0;

/// Deparses expressions over one table or a join.
pub struct Deparser {
    root: Planner,
    relations: Relids,
    /// Each takes the place of its tables.
    inputs: Vec<Rc<Input>>,
    /// The outer side of a nested loop, whose columns become parameters.
    outer: Relids,
    runs_per_outer_row: OnceCell<bool>,
    /// Whether system columns can be used, as in the scan of an unsharded table.
    pub has_system_columns: bool,
    /// The values of `$1` and the following.
    pub parameters: Vec<NodeRef>,
    /// The columns used so far, as range table index and attribute number.
    pub columns: BTreeSet<(i32, i16)>,
}

impl Deparser {
    pub fn new(root: Planner, relations: Relids) -> Self {
        Self {
            root,
            relations,
            inputs: Vec::new(),
            outer: Relids::default(),
            runs_per_outer_row: OnceCell::new(),
            has_system_columns: false,
            parameters: Vec::new(),
            columns: BTreeSet::new(),
        }
    }

    pub(super) fn of(root: Planner, rel: &ShippedRel) -> Self {
        Self { inputs: rel.inputs.clone(), ..Self::new(root, rel.tables) }
    }

    pub fn with_outer(self, outer: Relids) -> Self {
        Self { outer, ..self }
    }

    /// Continues the parameter numbers of a statement.
    pub fn with_parameters(self, parameters: Vec<NodeRef>) -> Self {
        Self { parameters, ..self }
    }

    fn origin(&self, leaf: NodeRef) -> Origin {
        let pays_per_row = || self.root.only_reads() && !(1.0..FEW_PAGES).contains(&estimate::local_pages(self.root));
        match (leaf.as_var().filter(|column| column.varlevelsup == 0), leaf.as_param()) {
            (Some(column), _) if self.outer.contains(column.varno) => Origin::Given,
            (Some(column), _)
                if self.relations.contains(column.varno)
                    && (column.varattno > 0 || column.varattno < 0 && self.has_system_columns) =>
            {
                Origin::Remote
            }
            (_, Some(parameter)) => match parameter.paramkind {
                ParamKind::PARAM_EXTERN => Origin::Given,
                ParamKind::PARAM_EXEC if self.root.is_subquery_result(parameter.paramid) => Origin::Subquery,
                ParamKind::PARAM_EXEC if *self.runs_per_outer_row.get_or_init(pays_per_row) => Origin::Given,
                _ => Origin::Unavailable,
            },
            _ => Origin::Unavailable,
        }
    }

    pub fn is_shippable(&self, expression: NodeRef) -> bool {
        Hoisting(&|leaf| self.origin(leaf)).classify(expression, &shippable::keeps_collation) == Shippability::Portable
            && !self.reads_changed_setting(expression)
    }

    /// Whether the query changes a setting between rows, so that an expression cannot be evaluated in advance.
    fn reads_changed_setting(&self, expression: NodeRef) -> bool {
        let query = self.root.query();
        let mut clauses = [child!(query.targetList), child!(query.jointree)].into_iter().flatten();
        settings::depends_on(expression, &Settings::any())
            && clauses.any(|clause| settings::depends_on(expression, &settings::changed_by(clause)))
    }

    /// `None` unless the expression is shippable.
    pub fn deparse(&mut self, expression: NodeRef) -> Option<String> {
        if !self.is_shippable(expression) {
            return None;
        }
        let mut is_complete = true;
        let stages = self.inputs.iter().find_map(|input| input.stages.as_ref());
        let expression = stages.map_or(expression, |stages| stages.combine(expression));
        let expression =
            if self.inputs.is_empty() { expression } else { self.over_inputs(expression, &mut is_complete) };
        let mut parameters = std::mem::take(&mut self.parameters);
        let shipped = Hoisting(&|leaf| self.origin(leaf)).replace(expression, &mut parameters);
        self.parameters = parameters;
        shipped.walk(|node| self.columns.extend(node.as_var().map(|column| (column.varno, column.varattno))));
        let entries = self.relations.iter().filter_map(|index| Some((index, self.entry(index)?)));
        is_complete.then(|| Namespace(entries.collect()).deparse(shipped))
    }

    fn input(&self, index: i32) -> Option<&Rc<Input>> {
        self.inputs.iter().find(|input| input.tables.contains(index))
    }

    fn entry(&self, index: i32) -> Option<Ref<RangeTblEntry>> {
        let Some(input) = self.input(index) else { return self.root.query().entry(index) };
        (input.index == index).then(|| derived_table(input.columns.iter().copied()))
    }

    /// A copy that refers to the columns of inputs instead of those of their tables. Clears the flag if an input lacks one.
    fn over_inputs(&self, node: NodeRef, is_complete: &mut bool) -> NodeRef {
        self.inputs.iter().find_map(|input| input.column_for(node)).unwrap_or_else(|| {
            *is_complete &= node.as_var().is_none_or(|column| self.input(column.varno).is_none());
            node.map_children(&mut |child| self.over_inputs(child, is_complete))
        })
    }

    pub fn deparse_all(&mut self, expressions: &[NodeRef]) -> Option<Vec<String>> {
        expressions.iter().map(|expression| self.deparse(*expression)).collect()
    }

    /// The same for expressions whose values come back to the coordinator.
    pub fn deparse_outputs(&mut self, outputs: &[NodeRef]) -> Option<Vec<String>> {
        outputs
            .iter()
            .all(|output| shippable::is_transferable(output.result_type()))
            .then(|| self.deparse_all(outputs))?
    }

    /// The SQL of the shippable conditions, and the other conditions.
    pub fn split(&mut self, conditions: &[NodeRef]) -> (Vec<String>, Vec<NodeRef>) {
        let (mut remote, mut local) = (Vec::new(), Vec::new());
        for condition in conditions {
            match self.deparse(*condition) {
                Some(text) => remote.push(text),
                None => local.push(*condition),
            }
        }
        (remote, local)
    }

    /// The condition that prunes the shards of a table.
    pub fn key_filter(&self, key: &DistributionKey, relation: i32, conditions: &[NodeRef]) -> Option<KeyFilter> {
        key.filter(relation, conditions, |value| {
            Hoisting(&|leaf| self.origin(leaf)).is_invariant(value) && !self.reads_changed_setting(value)
        })
    }

    /// Whether the statement is sent again for each row of a join or an outer query.
    pub fn is_repeated(&self) -> bool {
        self.parameters.iter().any(|value| self.varies_per_outer_row(*value))
    }

    pub fn varies_per_outer_row(&self, expression: NodeRef) -> bool {
        expression.contains(&mut |node| node.as_var().is_some_and(|column| self.outer.contains(column.varno)))
            || executor_parameters(expression).into_iter().any(|number| !self.root.is_subquery_result(number))
    }
}
