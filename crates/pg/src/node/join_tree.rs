//! The conditions of WHERE and ON, after the planner has turned them into lists and before it has distributed them to relations.

use super::{NodeList, NodeRef, Planner, View, child, children, nodes, set};
use crate::memory::stack;

type Implication<'a> = &'a dyn Fn(NodeRef) -> Vec<NodeRef>;

impl Planner {
    /// Adds what each condition implies next to it. Only in `get_relation_info_hook`, for a base relation.
    pub fn add_implied_conditions(self, implied: Implication) {
        let query = self.query();
        child!(query.jointree).into_iter().for_each(|from| visit(from, implied));
    }
}

fn visit(node: NodeRef, implied: Implication) {
    stack::check_depth();
    match node.view() {
        View::FromExpr(from) => {
            nodes!(from.fromlist).iter().for_each(|item| visit(item, implied));
            if let Some(conditions) = extended(children!(from.quals), implied) {
                set!(from, quals = conditions);
            }
        }
        View::JoinExpr(join) => {
            child!(join.larg).into_iter().chain(child!(join.rarg)).for_each(|side| visit(side, implied));
            if let Some(conditions) = extended(children!(join.quals), implied) {
                set!(join, quals = conditions);
            }
        }
        _ => {}
    }
}

/// `None` if nothing is new.
fn extended(mut conditions: Vec<NodeRef>, implied: Implication) -> Option<NodeRef> {
    let count = conditions.len();
    for position in 0..count {
        for condition in implied(conditions[position]) {
            condition.intern(&mut conditions);
        }
    }
    (conditions.len() > count).then(|| NodeList::of(conditions).node())?
}
