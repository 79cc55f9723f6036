//! Shippability: which expressions another node can evaluate. Reads and writes use the same classification, and differ only in the
//! class that they accept.
//!
//! - [`functions`] and [`types`] classify catalog objects. [`objects`] finds out whether they exist on all nodes.
//! - [`extensions`] lists the stable functions of extensions that are portable.
//! - [`hoisting`] finds the expressions that the coordinator evaluates once and sends as parameters.

mod extensions;
mod functions;
pub mod hoisting;
mod objects;
mod types;

pub use catalog::contains_oid_alias;
pub use functions::of_function;
pub use objects::is_on_all_nodes;
pub use types::is_transferable;

use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{self, NodeTag, Query, Var};
use crate::pg::{catalog, compat};

/// Ordered from the least to the most restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shippability {
    /// Has the same result on every node.
    Portable,
    /// Converts values to or from text. Portable while [`has_default_output_styles`] holds.
    Formatting,
    /// `random()` and the clock: any node may evaluate it for a row, but only one.
    Random,
    /// May depend on a node's tables, catalog or OIDs, as stable and volatile user functions do.
    NodeDependent,
    /// Sequences, temporary objects and other state that only the coordinator has.
    CoordinatorOnly,
}

/// Whether this session prints dates, intervals and floats as the sessions on other nodes do.
pub fn has_default_output_styles() -> bool {
    // SAFETY: reads settings of this process.
    unsafe {
        pg_sys::DateStyle == pg_sys::USE_ISO_DATES as i32
            && pg_sys::IntervalStyle == pg_sys::INTSTYLE_POSTGRES as i32
            && pg_sys::extra_float_digits > 0
    }
}

/// Whether a node of class [`Shippability::Formatting`] converts a value to which the output styles apply.
pub fn uses_output_styles(node: NodeRef) -> bool {
    match node.tag() {
        NodeTag::T_FuncExpr | NodeTag::T_OpExpr | NodeTag::T_CoerceViaIO => {
            operands(node).into_iter().chain([node]).any(|value| types::has_styled_text(value.result_type()))
        }
        _ => !compat::is_returning_input(node),
    }
}

/// The class of one node of a query, without regard to its children. Whether its tables, system columns and parameters are available on the other node is
/// for the caller to decide.
pub fn of_node(node: NodeRef) -> Shippability {
    use NodeTag::*;
    use Shippability::*;
    let own = match node.tag() {
        T_Query if node.cast().is_some_and(has_ambiguous_keys) => return CoordinatorOnly,
        _ if is_structure(node) => return Portable,
        T_SubPlan | T_AlternativeSubPlan | T_PlaceHolderVar | T_NextValueExpr | T_CurrentOfExpr => {
            return CoordinatorOnly;
        }
        T_SQLValueFunction => NodeDependent,
        T_Var
            if node
                .cast::<Var>()
                .is_some_and(|column| i32::from(column.varattno) == pg_sys::TableOidAttributeNumber) =>
        {
            NodeDependent
        }
        T_Const if types::is_builtin_search_configuration(node) => return Portable,
        T_Const if !types::has_literal(node) => CoordinatorOnly,
        T_Var | T_Const | T_Param | T_Aggref | T_GroupingFunc | T_WindowFunc | T_SubscriptingRef | T_FuncExpr
        | T_NamedArgExpr | T_OpExpr | T_DistinctExpr | T_NullIfExpr | T_ScalarArrayOpExpr | T_BoolExpr | T_SubLink
        | T_FieldSelect | T_FieldStore | T_RelabelType | T_CoerceViaIO | T_ArrayCoerceExpr | T_CollateExpr
        | T_CaseExpr | T_CaseTestExpr | T_ArrayExpr | T_RowExpr | T_RowCompareExpr | T_CoalesceExpr | T_MinMaxExpr
        | T_NullTest | T_BooleanTest | T_CoerceToDomain | T_SetToDefault => Portable,
        // XML and SQL/JSON constructs.
        _ => return Formatting,
    };
    // Within a row or passed on as it is, an OID is harmless.
    let inspects_oid = node.tag() != T_RowExpr && operands(node).into_iter().any(types::is_local_oid);
    let own = if inspects_oid { own.max(NodeDependent) } else { own };
    let operator = node.cast::<pg_sys::OpExpr>().map(|call| (pg_sys::OperatorRelationId, call.opno));
    let named = [(pg_sys::TypeRelationId, node.result_type()), (pg_sys::CollationRelationId, node.collation())];
    if node.tag() != T_Var && !named.into_iter().chain(operator).all(objects::is_on_all_nodes) {
        return CoordinatorOnly;
    }
    node.functions().into_iter().map(of_function).fold(own, Ord::max)
}

/// The deparser prints `ORDER BY 2` as an expression, which the parser binds to the first equal output. That is another key if it is
/// volatile or belongs to other grouping sets.
fn has_ambiguous_keys(query: Ref<Query>) -> bool {
    let targets: Vec<_> = items!(query.targetList, TargetEntry).collect();
    targets.iter().enumerate().filter(|(_, key)| key.ressortgroupref != 0).any(|(position, key)| {
        targets[..position].iter().any(|earlier| earlier.value().equals(key.value()))
            && (!query.groupingSets.is_null() || query.node().is_volatile())
    })
}

/// Whether a node is part of a statement's structure, and has no value of its own.
pub fn is_structure(node: NodeRef) -> bool {
    use NodeTag::*;
    const STRUCTURE: &[NodeTag] = &[
        T_List,
        T_Query,
        T_TargetEntry,
        T_CaseWhen,
        T_SortGroupClause,
        T_WindowClause,
        T_FromExpr,
        T_JoinExpr,
        T_RangeTblRef,
        T_RangeTblFunction,
        T_CommonTableExpr,
        T_CTESearchClause,
        T_CTECycleClause,
        T_SetOperationStmt,
        T_OnConflictExpr,
        T_InferenceElem,
        T_MergeAction,
        T_WithCheckOption,
        T_TableSampleClause,
        T_TableFunc,
    ];
    STRUCTURE.contains(&node.tag())
}

/// The expressions directly below a node.
fn operands(node: NodeRef) -> Vec<NodeRef> {
    let mut found = Vec::new();
    node.for_each_child(|child| match child.tag() {
        NodeTag::T_Query => {}
        _ if is_structure(child) => found.extend(operands(child)),
        _ => found.push(child),
    });
    found
}

/// Whether parsing a planned expression's text gives this node the collations that it has. The planner removes COLLATE clauses.
pub fn keeps_collation(node: NodeRef) -> bool {
    use NodeTag::*;
    if is_structure(node) || matches!(node.tag(), T_Var | T_Const | T_CaseTestExpr | T_FieldSelect) {
        return true;
    }
    let (none, default) = (pg_sys::InvalidOid, pg_sys::DEFAULT_COLLATION_OID);
    let mut inputs: Vec<_> =
        operands(node).into_iter().map(NodeRef::collation).filter(|found| *found != none).collect();
    // The default collation yields to any other.
    inputs.sort_by_key(|found| *found == default);
    let derived = inputs.first().copied().unwrap_or_else(|| catalog::type_collation(node.result_type()));
    let is_unambiguous = inputs.iter().all(|found| [derived, default].contains(found));
    [node.input_collation(), node.collation()].iter().all(|own| *own == none || is_unambiguous && *own == derived)
}
