//! What the planner hands to the executor of a ClusterWrite node.

use crate::cluster::definition::Distribution;
use crate::cluster::deparse::template::DELIMITER;
use crate::pg::compat::{int_list, list, list_of_ints, pointers};
use crate::pg::error::OrochiError;
use crate::pg::node::plan_tree;
use crate::pg::node::{NodeRef, Ref, list_of};
use crate::pg::pg_sys::{List, Node, Query};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// The child plan computes rows, which are sent to their nodes.
    Insert,
    /// UPDATE or DELETE for one value of the distribution column, or a whole statement on unsharded tables, as a prepared fragment.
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
    /// A volatile function may look at each row as soon as it is written.
    pub is_unbatched: bool,
    /// Policies run queries on the nodes.
    pub has_querying_policies: bool,
    /// Queries that are planned during execution may run after rows have been written.
    pub reads_late: bool,
    /// The fragment, if it is the same in every execution.
    pub template: Option<String>,
    /// For [`Strategy::Router`]: the value of the distribution column, then the template's parameters.
    pub expressions: Vec<NodeRef>,
    /// The CTEs that the statement reads as [`cte_name`]: their definitions until the plan is finished, then scans of them.
    pub ctes: Vec<NodeRef>,
    /// The columns of an INSERT whose defaults the other node evaluates.
    pub omitted: Vec<i16>,
}

pub fn cte_name(position: usize) -> String {
    format!("orochi_cte_{position}")
}

impl WritePlan {
    /// The plan as nodes in the current memory context.
    pub fn encode(&self) -> *mut List {
        let flags = [self.is_unbatched, self.has_querying_policies, self.reads_late].map(i32::from);
        let numbers = list_of_ints(
            [self.strategy as i32, self.relation]
                .into_iter()
                .chain(flags)
                .chain(self.omitted.iter().copied().map(i32::from)),
        );
        let template = self.template.iter().flat_map(|template| template.split(DELIMITER)).map(plan_tree::string);
        let [expressions, ctes] = [&self.expressions, &self.ctes].map(|nodes| list_of(nodes.iter().copied()).cast());
        let distribution = plan_tree::string(&self.distribution.to_string());
        // SAFETY: every member is a node or an empty list.
        unsafe {
            list([self.statement.raw().cast(), numbers.cast(), distribution, list(template).cast(), expressions, ctes])
        }
    }

    /// # Safety
    /// `encoded` must be a result of [`Self::encode`] or a copy of one, and outlive the result.
    pub unsafe fn decode(encoded: *mut List) -> Result<Self, OrochiError> {
        use Strategy::*;
        let invalid = || OrochiError::Internal("invalid ClusterWrite plan".into());
        // SAFETY: the members have the types that `encode` gave them.
        unsafe {
            let [statement, numbers, distribution, template, expressions, ctes] = pointers::<Node>(encoded)[..] else {
                return Err(invalid());
            };
            let numbers = int_list(numbers.cast());
            let [strategy, relation, is_unbatched, has_querying_policies, reads_late, ref omitted @ ..] = numbers[..]
            else {
                return Err(invalid());
            };
            let pieces = pointers::<Node>(template.cast()).into_iter().map(|piece| plan_tree::text(piece));
            Ok(Self {
                strategy: [Insert, Router, Modify, Replicate]
                    .into_iter()
                    .find(|known| *known as i32 == strategy)
                    .ok_or_else(invalid)?,
                statement: Ref::of(statement.cast()),
                distribution: Distribution::parse(&plan_tree::text(distribution))?,
                relation,
                is_unbatched: is_unbatched != 0,
                has_querying_policies: has_querying_policies != 0,
                reads_late: reads_late != 0,
                template: (!template.is_null()).then(|| Vec::from_iter(pieces).join(DELIMITER)),
                expressions: NodeRef::members(expressions.cast()),
                ctes: NodeRef::members(ctes.cast()),
                omitted: omitted.iter().map(|column| *column as i16).collect(),
            })
        }
    }
}
