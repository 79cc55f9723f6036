//! Expressions that the coordinator evaluates once and sends as parameters.
//!
//! In `at > now() - $1` the right side becomes one parameter, so all nodes use the same cutoff. Parameters are evaluated before the
//! statement is sent. So an expression that might raise an error is not shippable in a branch that may never be taken.

use super::{Shippability, is_structure, of_node, types};
use crate::cluster::planner::deparse::operators;
use crate::cluster::planner::function_effects;
use crate::pg::catalog::{self, Volatility};
use crate::pg::node::{NodeRef, Ref, View, child, children, items};
use crate::pg::pg_sys::{CaseExpr, CoalesceExpr, ParamKind, Query};

/// Where the value of a Var or Param comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The shipped statement computes it.
    Remote,
    /// The coordinator has it: a statement parameter, or a column of an outer row.
    Given,
    /// The coordinator runs a subquery when the value is first needed.
    Subquery,
    Unavailable,
}

/// The origins in a query that has not been planned and is shipped whole.
pub fn in_whole_query(leaf: NodeRef) -> Origin {
    match leaf.as_param().map(|parameter| parameter.paramkind) {
        Some(ParamKind::PARAM_EXTERN) => Origin::Given,
        Some(ParamKind::PARAM_EXEC) => Origin::Unavailable,
        _ => Origin::Remote,
    }
}

/// Splits expressions between the coordinator and the other nodes, by the origins of their Vars and Params.
#[derive(Clone, Copy)]
pub struct Hoisting<'a>(pub &'a dyn Fn(NodeRef) -> Origin);

impl Hoisting<'_> {
    /// Whether an expression has one value for a whole execution of the shipped statement.
    pub fn is_invariant(self, node: NodeRef) -> bool {
        node.as_const().is_some()
            || !is_structure(node)
                && !matches!(node.view(), View::NamedArgExpr(_))
                && !self.varies(node, false)
                && !node.is_volatile()
    }

    /// `is_bound` says that a CASE or array cast within the expression provides the value of a CaseTestExpr.
    fn varies(self, node: NodeRef, is_bound: bool) -> bool {
        let input = match node.view() {
            View::CaseExpr(case) => child!(case.arg),
            View::ArrayCoerceExpr(cast) => child!(cast.arg),
            _ => None,
        };
        match node.view() {
            View::Var(_) | View::Param(_) => !matches!(self.0(node), Origin::Given | Origin::Subquery),
            View::CaseTestExpr(_) => !is_bound,
            View::FuncExpr(call) if call.funcretset => true,
            View::FuncExpr(_) if function_effects::default_arguments(node).is_some_and(has_volatile_call) => true,
            View::OpExpr(call) if call.opretset => true,
            _ if function_effects::domain_changes_settings(node) => true,
            View::List(_)
            | View::Const(_)
            | View::SQLValueFunction(_)
            | View::FuncExpr(_)
            | View::NamedArgExpr(_)
            | View::OpExpr(_)
            | View::DistinctExpr(_)
            | View::NullIfExpr(_)
            | View::ScalarArrayOpExpr(_)
            | View::BoolExpr(_)
            | View::RelabelType(_)
            | View::CoerceViaIO(_)
            | View::ArrayCoerceExpr(_)
            | View::CoerceToDomain(_)
            | View::CaseExpr(_)
            | View::CaseWhen(_)
            | View::ArrayExpr(_)
            | View::RowExpr(_)
            | View::CoalesceExpr(_)
            | View::MinMaxExpr(_)
            | View::NullTest(_)
            | View::BooleanTest(_)
            | View::FieldSelect(_)
            | View::SubscriptingRef(_) => {
                node.any_child(&mut |child| self.varies(child, is_bound || input.is_some_and(|input| !input.is(child))))
            }
            _ => true,
        }
    }

    /// Whether an expression is sent as a parameter.
    pub fn is_hoisted(self, node: NodeRef) -> bool {
        let is_leaf = |node: NodeRef| matches!(node.view(), View::Var(_) | View::Param(_));
        self.is_invariant(node)
            && node.contains(&mut |part| is_leaf(part) || of_node(part) != Shippability::Portable || is_stable_call(part))
            && types::is_transferable(node.result_type())
            && !catalog::contains_oid_alias(node.result_type())
            // A parameter has the collation of its type.
            && node.collation() == catalog::type_collation(node.result_type())
    }

    /// The class of what is left of a query or expression after hoisting. `is_accepted` can reject further nodes of it.
    pub fn classify(self, tree: NodeRef, is_accepted: &dyn Fn(NodeRef) -> bool) -> Shippability {
        match self.classify_branch(tree, false, is_accepted) {
            class if class < Shippability::CoordinatorOnly && operators::unshippable(tree).is_none() => class,
            _ => Shippability::CoordinatorOnly,
        }
    }

    fn classify_branch(
        self,
        node: NodeRef,
        is_conditional: bool,
        is_accepted: &dyn Fn(NodeRef) -> bool,
    ) -> Shippability {
        if self.is_hoisted(node) {
            return if is_conditional && self.may_fail(node) {
                Shippability::CoordinatorOnly
            } else {
                Shippability::Portable
            };
        }
        let mut class = of_node(node);
        let is_missing = matches!(node.view(), View::Var(_) | View::Param(_)) && self.0(node) != Origin::Remote;
        if class == Shippability::CoordinatorOnly || is_missing || !is_accepted(node) {
            return Shippability::CoordinatorOnly;
        }
        let is_conditional = is_conditional || self.has_one_time_filter(node);
        let (always, sometimes) = self.branches(node);
        let children = always.into_iter().map(|child| (child, is_conditional));
        for (child, is_conditional) in children.chain(sometimes.into_iter().map(|child| (child, true))) {
            class = class.max(self.classify_branch(child, is_conditional, is_accepted));
        }
        class
    }

    /// Whether a query level, join or conjunction has a condition without columns. The planner checks that first, and evaluates
    /// nothing else if it is false.
    pub fn has_one_time_filter(self, node: NodeRef) -> bool {
        let conditions = match node.view() {
            View::Query(level) => [level.where_clause(), child!(level.havingQual)],
            View::JoinExpr(join) => [child!(join.quals), None],
            View::BoolExpr(_) if node.conjuncts().len() > 1 => [Some(node), None],
            _ => return false,
        };
        let is_filter = |condition: NodeRef| match self.is_invariant(condition) {
            true => !self.is_always_true(condition),
            false => condition.has_sublinks() && condition.is_row_independent(),
        };
        conditions.into_iter().flatten().flat_map(NodeRef::conjuncts).any(is_filter)
    }

    /// Query builders begin with `WHERE 1 = 1`.
    fn is_always_true(self, condition: NodeRef) -> bool {
        let has_leaves = condition.contains(&mut |part| matches!(part.view(), View::Var(_) | View::Param(_)));
        !has_leaves && !self.may_fail(condition) && condition.copy().planned().constant_value::<bool>() == Some(true)
    }

    /// The children that are evaluated whenever the node is, and those that depend on a condition.
    fn branches(self, node: NodeRef) -> (Vec<NodeRef>, Vec<NodeRef>) {
        crate::pg::memory::stack::check_depth();
        let mut all = Vec::new();
        let unconditional = if let Some(case) = node.cast::<CaseExpr>() {
            all.extend(child!(case.arg));
            all.extend(items!(case.args, CaseWhen).flat_map(|when| [child!(when.expr), child!(when.result)]).flatten());
            all.extend(child!(case.defresult));
            1 + usize::from(!case.arg.is_null())
        } else if let Some(first_present) = node.cast::<CoalesceExpr>() {
            all = children!(first_present.args);
            1
        } else if let Some(call) = node.as_aggref().filter(|call| !call.aggfilter.is_null()) {
            all.extend([child!(call.aggfilter), child!(call.args), child!(call.aggdirectargs)].into_iter().flatten());
            1
        } else if let Some(any) = node.as_bool_expr().filter(|any| any.is_or()) {
            // `$1 = 0 OR x > 100 / $1` is a guard in practice, although SQL promises no order of evaluation.
            all = children!(any.args);
            all.iter().position(|arm| self.is_invariant(*arm)).map_or(all.len(), |guard| guard + 1)
        } else {
            node.for_each_child(|child| all.push(child));
            all.len()
        };
        let conditional = all.split_off(unconditional.min(all.len()));
        (all, conditional)
    }

    /// Whether evaluating an invariant expression could raise an error.
    pub fn may_fail(self, node: NodeRef) -> bool {
        node.contains(&mut |part| match part.view() {
            View::Param(_) => self.0(part) == Origin::Subquery,
            View::CoerceToDomain(_) => true,
            _ => part.functions().into_iter().any(function_effects::may_fail),
        })
    }

    /// A copy of a query or expression with `$n` in the place of each hoisted expression, which is added to `values`. Equal expressions
    /// share a number, as GROUP BY requires.
    pub fn replace(self, node: NodeRef, values: &mut Vec<NodeRef>) -> NodeRef {
        match self.is_hoisted(node) {
            true => crate::cluster::transport::parameters::placeholder(node.intern(values) as i32 + 1, node),
            false => node.map_children(&mut |child| self.replace(child, values)),
        }
    }
}

/// Whether a value may fail, and a statement has a condition that may keep one server from evaluating it.
pub fn is_guarded_risk(statement: Ref<Query>, value: NodeRef) -> bool {
    let hoisting = Hoisting(&in_whole_query);
    value.as_const().is_none()
        && hoisting.may_fail(value)
        && statement.node().contains(&mut |node| hoisting.has_one_time_filter(node))
}

/// Also among the default arguments of its calls.
fn has_volatile_call(tree: NodeRef) -> bool {
    crate::pg::memory::stack::check_depth();
    tree.is_volatile()
        || tree.contains(&mut |node| function_effects::default_arguments(node).is_some_and(has_volatile_call))
}

pub(super) fn is_stable_call(node: NodeRef) -> bool {
    node.functions().into_iter().any(|function| Volatility::of(function) == Volatility::Stable)
}
