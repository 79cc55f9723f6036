//! Constant folding at execution time: parameters, stable functions such as `now()`, and uncorrelated subqueries are evaluated once on the
//! coordinator, and become literals of the fragments.
//!
//! An expression that one server might never evaluate is tried in a subtransaction. If it fails it stays in the statement, and raises its
//! error when a row needs it.

use super::subquery::Subqueries;
use crate::cluster::executor::write::tree;
use crate::cluster::planner::function_effects::Settings;
use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::planner::shippable::{self, settings};
use crate::pg::OidExt;
use crate::pg::catalog::{TypeKind, types};
use crate::pg::error::OrRaise;
use crate::pg::node::{Nil, NodeRef, Ref, SubLinkKind, child, children, make, set};
use crate::pg::pg_sys::{NodeTag, Query, SubLink};
use crate::pg::transaction::subtransaction;

pub fn fold(statement: Ref<Query>, subqueries: &Subqueries) -> Ref<Query> {
    let folder = Folder { subqueries: Some(subqueries), has_first_row: false };
    tree::as_query(folder.fold(statement.node(), Context::Always))
}

/// For RETURNING, when the first row has been written. Its uncorrelated subqueries run only then, whatever later rows set.
pub fn fold_after_first_row(projection: Ref<Query>, subqueries: &Subqueries) -> Ref<Query> {
    let folder = Folder { subqueries: Some(subqueries), has_first_row: true };
    tree::as_query(folder.fold(projection.node(), Context::Always))
}

/// The shape that [`fold`] will give a statement, without evaluating anything.
pub fn fold_to_placeholders(statement: Ref<Query>) -> Ref<Query> {
    let folder = Folder { subqueries: None, has_first_row: false };
    tree::as_query(folder.fold(statement.copy().node(), Context::Always))
}

/// When one server would evaluate an expression.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Context {
    Always,
    /// For the rows that are modified, which may be none.
    PerRow,
    /// In a branch of CASE, COALESCE, OR, ON CONFLICT or MERGE, or behind a condition without columns.
    Conditional,
    /// Within an expression that has failed.
    Failed,
}

#[derive(Clone, Copy)]
struct Folder<'a> {
    subqueries: Option<&'a Subqueries<'a>>,
    has_first_row: bool,
}

impl Folder<'_> {
    fn fold(self, node: NodeRef, context: Context) -> NodeRef {
        use NodeTag::*;
        let node = as_array_comparison(node).filter(|_| context != Context::Failed).unwrap_or(node);
        let mut inner = match node.tag() {
            T_Query if has_one_time_filter(node) => {
                return self.fold_query(tree::as_query(node), context.max(Context::Conditional)).node();
            }
            T_BoolExpr | T_JoinExpr if has_one_time_filter(node) => Context::Conditional,
            T_CaseExpr | T_CoalesceExpr | T_OnConflictExpr | T_MergeAction => Context::Conditional,
            T_BoolExpr if node.conjuncts().len() == 1 => Context::Conditional,
            T_TargetEntry => Context::PerRow,
            T_Query => return self.fold_query(tree::as_query(node), context).node(),
            // A function in FROM has to remain a call.
            T_RangeTblFunction => {
                return node.map_children(&mut |call| call.map_children(&mut |child| self.fold(child, context)));
            }
            _ => context,
        };
        if (context != Context::Failed || node.tag() == T_Param) && is_foldable(node) && !self.is_reread(node) {
            let Some(subqueries) = self.subqueries else { return node.as_null() };
            let is_optional = match context {
                Context::Conditional => {
                    !matches!(node.tag(), T_Param | T_SQLValueFunction) && node.any_child(&mut |_| true)
                }
                _ => context == Context::PerRow && node.has_sublinks(),
            };
            match if is_optional {
                subtransaction::attempt(|| evaluate(node, subqueries)).ok()
            } else {
                Some(evaluate(node, subqueries))
            } {
                Some(value) if value.tag() == T_Const => return value,
                Some(_) => {}
                None => inner = Context::Failed,
            }
        }
        node.map_children(&mut |child| self.fold(child, inner.max(context)))
    }

    fn is_reread(self, node: NodeRef) -> bool {
        let runs_once = self.has_first_row && node.as_sublink().is_some();
        self.subqueries.is_some_and(|subqueries| subqueries.rereads_settings)
            && !runs_once
            && settings::depends_on(node, &Settings::any())
    }

    /// Policies are not part of the fragments.
    fn fold_query(self, query: Ref<Query>, context: Context) -> Ref<Query> {
        let policies: Vec<_> = tree::entries(query).map(|(_, entry)| children!(entry.securityQuals)).collect();
        tree::entries(query).for_each(|(_, entry)| set!(entry, securityQuals = Nil));
        let folded = tree::as_query(query.node().map_children(&mut |child| self.fold(child, context)));
        for level in [query, folded] {
            tree::entries(level)
                .zip(&policies)
                .for_each(|((_, entry), policies)| set!(entry, securityQuals = policies.clone()));
        }
        folded
    }
}

fn has_one_time_filter(node: NodeRef) -> bool {
    Hoisting(&in_whole_query).has_one_time_filter(node)
}

fn is_foldable(node: NodeRef) -> bool {
    use NodeTag::*;
    let computes =
        !shippable::is_structure(node) && !matches!(node.tag(), T_Const | T_Var | T_RowExpr | T_SubscriptingRef);
    computes
        && !node.has_columns()
        && Hoisting(&in_whole_query).is_invariant(without_subqueries(node))
        && (node.tag() == T_Param || TypeKind::of(node.result_type()) != TypeKind::Pseudo)
}

/// A copy with null in the place of each uncorrelated subquery that has a single value.
fn without_subqueries(node: NodeRef) -> NodeRef {
    match node.as_sublink() {
        Some(link)
            if matches!(link.kind(), SubLinkKind::Exists | SubLinkKind::Scalar | SubLinkKind::Array)
                && is_uncorrelated(link) =>
        {
            node.as_null()
        }
        Some(_) => node,
        None => node.map_children(&mut without_subqueries),
    }
}

fn is_uncorrelated(link: Ref<SubLink>) -> bool {
    child!(link.subselect).is_some_and(|query| !tree::as_query(query).is_correlated())
}

/// `x = ANY (SELECT ...)` as `x = ANY (ARRAY(SELECT ...))`, for an uncorrelated subquery of one column. The same goes for ALL.
fn as_array_comparison(node: NodeRef) -> Option<NodeRef> {
    let link = node.as_sublink().filter(|link| [SubLinkKind::Any, SubLinkKind::All].contains(&link.kind()))?;
    let test = child!(link.testexpr)?.as_op().filter(|_| is_uncorrelated(link))?;
    let [value, column] = children!(test.args)[..] else { return None };
    let column = column.without_relabeling().as_param().filter(|column| column.is_sublink_output())?;
    if types::array_of(column.paramtype).is_invalid() || !shippable::is_transferable(column.paramtype) {
        return None;
    }
    let array = link.shallow_copy();
    set!(array, subLinkType = SubLinkKind::Array, testexpr = Nil, operName = Nil);
    let comparison = make!(
        ScalarArrayOpExpr,
        opno = test.opno,
        opfuncid = test.opfuncid,
        useOr = link.kind() == SubLinkKind::Any,
        inputcollid = test.inputcollid,
        args = [value, array.node()]
    );
    Some(comparison.node())
}

/// The result is not a constant if PostgreSQL does not fold this kind of expression.
fn evaluate(node: NodeRef, subqueries: &Subqueries) -> NodeRef {
    if !node.has_sublinks() {
        let value = subqueries.fold(node);
        if value.as_param().is_none() {
            return value;
        }
    }
    let mut value = tree::base_null(node);
    let keep = |row: crate::cluster::executor::write::row_store::Row| {
        value = row.constant(0, value);
        Ok(())
    };
    subqueries.run(tree::select(tree::target_list([node]), None, Vec::new()), keep).or_raise();
    value
}
