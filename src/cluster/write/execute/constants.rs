//! Constant folding at execution time: parameters, stable functions such as `now()`, and uncorrelated subqueries are evaluated once on the
//! coordinator, and become literals of the fragments.
//!
//! An expression that one server might never evaluate is tried in a subtransaction. If it fails it stays in the statement, and raises its
//! error when a row needs it.

use super::subquery::Subqueries;
use crate::cluster::shippable::{self, hoisting::Hoisting, hoisting::in_whole_query};
use crate::cluster::write::tree::{self, Nil, set};
use crate::pg::error::OrRaise;
use crate::pg::node::{NodeRef, Ref, child, children, list_of};
use crate::pg::pg_sys::{self, NodeTag, Param, ParamKind, Query, SubLink, SubLinkType};
use crate::pg::transaction::subtransaction;
use crate::pg::{OidExt, catalog};

pub fn fold(statement: Ref<Query>, subqueries: &Subqueries) -> Ref<Query> {
    tree::as_query(Folder(Some(subqueries)).fold(statement.node(), Context::Always))
}

/// The shape that [`fold`] will give a statement, without evaluating anything.
pub fn fold_to_placeholders(statement: Ref<Query>) -> Ref<Query> {
    tree::as_query(Folder(None).fold(statement.copy().node(), Context::Always))
}

/// When one server would evaluate an expression.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Context {
    Always,
    /// For the rows that are modified, which may be none.
    PerRow,
    /// In a branch of CASE, COALESCE, OR, ON CONFLICT or MERGE.
    Conditional,
    /// Within an expression that has failed.
    Failed,
}

#[derive(Clone, Copy)]
struct Folder<'a>(Option<&'a Subqueries<'a>>);

impl Folder<'_> {
    fn fold(self, node: NodeRef, context: Context) -> NodeRef {
        use NodeTag::*;
        let node = as_array_comparison(node).filter(|_| context != Context::Failed).unwrap_or(node);
        let mut inner = match node.tag() {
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
        if (context != Context::Failed || node.tag() == T_Param) && is_foldable(node) {
            let Some(subqueries) = self.0 else { return node.as_null() };
            let is_optional = match context {
                Context::Conditional => {
                    !matches!(node.tag(), T_Param | T_SQLValueFunction) && node.any_child(&mut |_| true)
                }
                _ => context == Context::PerRow && tree::has(node, T_SubLink),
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

fn is_foldable(node: NodeRef) -> bool {
    use NodeTag::*;
    let computes =
        !shippable::is_structure(node) && !matches!(node.tag(), T_Const | T_Var | T_RowExpr | T_SubscriptingRef);
    computes
        && !node.has_columns()
        && Hoisting(&in_whole_query).is_invariant(without_subqueries(node))
        && (node.tag() == T_Param || catalog::type_kind(node.result_type()) != pg_sys::TYPTYPE_PSEUDO)
}

/// A copy with null in the place of each uncorrelated subquery that has a single value.
fn without_subqueries(node: NodeRef) -> NodeRef {
    use SubLinkType::{ARRAY_SUBLINK, EXISTS_SUBLINK, EXPR_SUBLINK};
    match node.cast::<SubLink>() {
        Some(link)
            if [EXISTS_SUBLINK, EXPR_SUBLINK, ARRAY_SUBLINK].contains(&link.subLinkType) && is_uncorrelated(link) =>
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
    let link = node
        .cast::<SubLink>()
        .filter(|link| [SubLinkType::ANY_SUBLINK, SubLinkType::ALL_SUBLINK].contains(&link.subLinkType))?;
    let test = child!(link.testexpr)
        .filter(|test| test.tag() == NodeTag::T_OpExpr && is_uncorrelated(link))?
        .cast::<pg_sys::OpExpr>()?;
    let [value, column] = children!(test.args)[..] else { return None };
    let column =
        column.without_relabeling().cast::<Param>().filter(|column| column.paramkind == ParamKind::PARAM_SUBLINK)?;
    // SAFETY: a system cache lookup.
    if unsafe { pg_sys::get_array_type(column.paramtype) }.is_invalid() || !shippable::is_transferable(column.paramtype)
    {
        return None;
    }
    let array = tree::shallow_copy(link);
    set!(array, subLinkType = SubLinkType::ARRAY_SUBLINK, testexpr = None, operName = Nil);
    let comparison = pg_sys::ScalarArrayOpExpr {
        xpr: pg_sys::Expr { type_: NodeTag::T_ScalarArrayOpExpr },
        opno: test.opno,
        opfuncid: test.opfuncid,
        useOr: link.subLinkType == SubLinkType::ANY_SUBLINK,
        inputcollid: test.inputcollid,
        args: list_of([value, array.node()]),
        ..Default::default()
    };
    // SAFETY: the tag is set, and the children come from handles.
    Some(unsafe { NodeRef::alloc(comparison) })
}

/// The result is not a constant if PostgreSQL does not fold this kind of expression.
fn evaluate(node: NodeRef, subqueries: &Subqueries) -> NodeRef {
    if !tree::has(node, NodeTag::T_SubLink) {
        let mut global = pg_sys::PlannerGlobal {
            type_: NodeTag::T_PlannerGlobal,
            boundParams: subqueries.parameters(),
            ..Default::default()
        };
        let mut root =
            pg_sys::PlannerInfo { type_: NodeTag::T_PlannerInfo, glob: &raw mut global, ..Default::default() };
        // SAFETY: without columns, only the planner's parameters and its list of dependencies are used.
        let value = unsafe { Ref::of(pg_sys::estimate_expression_value(&raw mut root, node.raw())) }.node();
        if value.tag() != NodeTag::T_Param {
            return value;
        }
    }
    let mut value = tree::base_null(node);
    let keep = |row: crate::cluster::write::row_store::Row| {
        value = row.constant(0, value);
        Ok(())
    };
    subqueries.run(tree::select(tree::target_list([node]), None, Vec::new()), keep).or_raise();
    value
}
