//! Divides the expressions of a forwarded statement between the coordinator and the owner of its rows.
//!
//! The coordinator preferably evaluates all that is the same for each row. If the rest is not portable, the owner evaluates as much as it
//! can, in the client's session, as it does for a trigger.

use crate::cluster::executor::write::{tree, volatile};
use crate::cluster::participant::relay;
use crate::cluster::planner::deparse::operators;
use crate::cluster::planner::function_effects::Effects;
use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::planner::shippable::{self, Shippability};
use crate::cluster::planner::write::validate;
use crate::cluster::sequences;
use crate::cluster::transport::parameters;
use crate::pg::catalog::{self, BuiltinType, Catalog, Function, Volatility};
use crate::pg::node::{NodeRef, Ref, View, build};
use crate::pg::pg_sys::{self, Oid, Query};
use crate::pg::server::discard;

const HOISTING: Hoisting = Hoisting(&in_whole_query);
/// A participant has the client's values.
const SESSION_FUNCTIONS: [u32; 3] = [pg_sys::F_NOW, pg_sys::F_TRANSACTION_TIMESTAMP, pg_sys::F_STATEMENT_TIMESTAMP];

/// `None` unless any node can evaluate the rest in any session.
pub fn with_invariants_hoisted(query: Ref<Query>, parameters: &mut Vec<NodeRef>) -> Option<Ref<Query>> {
    // From cluster version 2 on, fragments run with the client's output styles.
    let has_styles = relay::is_available();
    let is_accepted = |node| has_styles || shippable::of_node(node) != Shippability::Formatting;
    let is_shippable = HOISTING.classify(query.node(), &is_accepted) <= Shippability::Random
        && !validate::uses_transaction_id(query)
        && !volatile::observes_changes(query.node());
    is_shippable.then(|| tree::as_query(HOISTING.replace(query.node(), parameters)))
}

pub struct OnOwner {
    /// The statement cannot run in parts.
    pub is_required: bool,
    pub is_unsharded: bool,
    /// It has writable CTEs, whose parts would each take several round trips.
    pub has_ctes: bool,
    pub rereads_settings: bool,
}

impl OnOwner {
    pub fn ship(&self, query: Ref<Query>, parameters: &mut Vec<NodeRef>) -> Option<Ref<Query>> {
        let mut is_possible = operators::unshippable(query.node()).is_none() && !validate::uses_transaction_id(query);
        let shipped = self.replace(query.node(), parameters, &mut is_possible);
        is_possible.then(|| tree::as_query(shipped))
    }

    /// A sharded table's sequence has other values on each node. Those of the coordinator ascend within a session, so they are preferred.
    pub fn draws_sequences(&self) -> bool {
        self.is_required || self.is_unsharded || self.has_ctes
    }

    pub fn evaluates_all(&self, tree: NodeRef) -> bool {
        self.is_named_by_oid(tree) || self.evaluates(tree) && !tree.any_child(&mut |child| !self.evaluates_all(child))
    }

    fn replace(&self, node: NodeRef, values: &mut Vec<NodeRef>, is_possible: &mut bool) -> NodeRef {
        if !*is_possible || self.is_named_by_oid(node) {
            return node;
        }
        if self.evaluates(node) {
            return node.map_children(&mut |child| self.replace(child, values, is_possible));
        }
        // It may stand in a branch that is never taken.
        let is_harmless = || !self.rereads_settings && (self.is_required || !HOISTING.may_fail(node));
        *is_possible = HOISTING.is_hoisted(node) && (node.as_param().is_some() || is_harmless());
        if *is_possible { parameters::placeholder(node.intern(values) as i32 + 1, node) } else { node }
    }

    /// `tableoid::regclass` and `nextval('name')`, whose OIDs travel as names.
    fn is_named_by_oid(&self, node: NodeRef) -> bool {
        match node.view() {
            View::RelabelType(cast) => {
                let is_table = node.without_relabeling().as_var().is_some_and(|column| column.is_table_oid());
                self.is_unsharded && is_table && BuiltinType::Regclass.is(cast.resulttype)
            }
            View::FuncExpr(call) if [pg_sys::F_NEXTVAL, pg_sys::F_CURRVAL].contains(&call.funcid.to_u32()) => {
                let sequence = call.positional_arguments().first().and_then(|name| name.datum());
                self.draws_sequences()
                    && sequence.is_some_and(|it| sequences::home::node_of((it.value() as u32).into()).is_some())
            }
            _ => false,
        }
    }

    /// For one node, without its children.
    fn evaluates(&self, node: NodeRef) -> bool {
        let class = shippable::of_node(node);
        let mut is_oid = |part: NodeRef| {
            !shippable::is_structure(part)
                && (part.result_type() == pg_sys::OIDOID || shippable::contains_oid_alias(part.result_type()))
        };
        match node.view() {
            View::Param(parameter) if parameter.is_external() => false,
            _ if class <= Shippability::Random => true,
            View::SQLValueFunction(_) => true,
            // The signature of a redirected function.
            View::Const(value) => self.is_required && BuiltinType::Cstring.is(value.consttype),
            _ if class == Shippability::CoordinatorOnly || node.contains(&mut is_oid) => false,
            _ if Effects::of_setting_call(node).is_some() => true,
            _ => Some(node.functions()).is_some_and(|all| !all.is_empty() && all.into_iter().all(|it| self.calls(it))),
        }
    }

    fn calls(&self, function: Oid) -> bool {
        if shippable::of_function(function) <= Shippability::Random || SESSION_FUNCTIONS.contains(&function.to_u32()) {
            return true;
        }
        if catalog::is_builtin(function) {
            // The others describe the server or the session.
            let Function { name, arguments, .. } = Function::get(function);
            return self.is_required
                && Volatility::of(function) == Volatility::Stable
                && !arguments.is_empty()
                && !name.starts_with("pg_");
        }
        // The arguments of other redirected functions have this node's OIDs.
        if let Some(name) = build::orochi_function_name(function) {
            return self.is_required && name.starts_with("redirected_advisory");
        }
        let is_shared = |callee: &Oid| shippable::is_on_all_nodes(Catalog::Function.object(*callee));
        let Effects { callees, session, .. } = &*Effects::of(function);
        let is_same_on_all_nodes = !session.depends_on_node && session.doubt.is_none();
        !discard::has_temporary_schema()
            && session.obstacle.is_none()
            && (self.is_required || is_same_on_all_nodes)
            && callees.iter().all(is_shared)
    }
}
