//! What the planner hands to the executor of a ClusterWrite node.

use super::tree;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::planner::deparse::template::DELIMITER;
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, NodeList, NodeRef, Ref};
use crate::pg::pg_sys::{Oid, Query};
use Strategy::*;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// The child plan computes rows, which are sent to their nodes.
    Insert,
    /// The same for one row, whose values are the parameters of its fragment.
    InsertRow,
    /// A whole statement for one shard or for unsharded tables, as a prepared fragment.
    Router,
    /// Any other UPDATE, DELETE or MERGE of a distributed table. The values of its parameters and subqueries decide how it runs.
    Modify,
    /// The child plan is PostgreSQL's ModifyTable for a reference table, whose changes are replicated.
    Replicate,
}

pub struct WritePlan {
    pub strategy: Strategy,
    /// The statement without WITH, and without its rows if it is an INSERT. It belongs to the plan, and must not be edited.
    pub statement: Ref<Query>,
    pub distribution: Distribution,
    /// The target's index in the range table of the whole plan.
    pub relation: i32,
    /// A volatile function may read each row as soon as it is written.
    pub is_unbatched: bool,
    /// Policies or functions run queries on the nodes.
    pub runs_queries: bool,
    /// It reads a setting that it or a trigger may change from row to row.
    pub rereads_settings: bool,
    /// The fragment, if it is the same in every execution.
    pub template: Option<String>,
    /// For [`Strategy::Router`]: the value of the distribution column, then the template's parameters.
    pub expressions: Vec<NodeRef>,
    /// The CTEs that the statement reads as [`cte_name`]: their definitions until the plan is finished, then scans of them.
    pub ctes: Vec<NodeRef>,
    /// The columns of an INSERT whose defaults the other node evaluates.
    pub omitted: Vec<i16>,
    /// The command of a forwarded statement with writable CTEs. `statement` is then one of its writes, with the columns of the result.
    pub outer_command: Option<Command>,
    /// The tables that the other writes of such a statement modify.
    pub other_targets: Vec<Oid>,
}

pub fn cte_name(position: usize) -> String {
    format!("orochi_cte_{position}")
}

impl WritePlan {
    pub fn new(strategy: Strategy, statement: Ref<Query>, distribution: Distribution) -> Self {
        Self {
            strategy,
            statement,
            distribution,
            relation: 0,
            is_unbatched: false,
            runs_queries: false,
            rereads_settings: false,
            template: None,
            expressions: Vec::new(),
            ctes: Vec::new(),
            omitted: Vec::new(),
            outer_command: None,
            other_targets: Vec::new(),
        }
    }

    /// The plan as nodes in the current memory context.
    pub fn encode(&self) -> NodeList {
        let flags = [self.is_unbatched, self.runs_queries, self.rereads_settings].map(i32::from);
        let numbers = NodeList::of_ints(
            [self.strategy as i32, self.relation, self.outer_command.map_or(-1, |command| command.raw().cast_signed())]
                .into_iter()
                .chain(flags)
                .chain(self.omitted.iter().copied().map(i32::from)),
        );
        let template = self.template.iter().flat_map(|template| template.split(DELIMITER)).map(tree::string);
        let [expressions, ctes] = [&self.expressions, &self.ctes].map(|nodes| NodeList::of(nodes.iter().copied()));
        let subject = NodeList::of([self.statement.node(), tree::string(&self.distribution.to_string())]);
        let other_targets = NodeList::of_oids(self.other_targets.iter().copied());
        NodeList::of_lists([subject, numbers, NodeList::of(template), expressions, ctes, other_targets])
    }

    /// The inverse of [`Self::encode`]. The result points into `encoded`.
    pub fn decode(encoded: NodeList) -> Result<Self, OrochiError> {
        let invalid = || OrochiError::Internal("invalid ClusterWrite plan".into());
        let [subject, numbers, template, expressions, ctes, other_targets] = Vec::from_iter(encoded.lists())[..] else {
            return Err(invalid());
        };
        let ([statement, distribution], numbers) = (subject.pair().ok_or_else(invalid)?, numbers.ints());
        let [strategy, relation, outer_command, is_unbatched, runs_queries, rereads_settings, ref omitted @ ..] =
            numbers[..]
        else {
            return Err(invalid());
        };
        let text = |node: NodeRef| node.owned_string().and_then(|text| text.into_string().ok()).unwrap_or_default();
        Ok(Self {
            strategy: [Insert, InsertRow, Router, Modify, Replicate]
                .into_iter()
                .find(|known| *known as i32 == strategy)
                .ok_or_else(invalid)?,
            statement: statement.as_query().ok_or_else(invalid)?,
            distribution: Distribution::parse(&text(distribution))?,
            relation,
            is_unbatched: is_unbatched != 0,
            runs_queries: runs_queries != 0,
            rereads_settings: rereads_settings != 0,
            template: (!template.is_empty()).then(|| Vec::from_iter(template.iter().map(text)).join(DELIMITER)),
            expressions: expressions.to_vec(),
            ctes: ctes.to_vec(),
            outer_command: outer_command.try_into().ok().map(Command::of),
            other_targets: other_targets.oids(),
            omitted: omitted.iter().map(|column| *column as i16).collect(),
        })
    }
}
