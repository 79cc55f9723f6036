//! Shippability: which expressions another node can evaluate. Reads and writes use the same classification, and differ only in the
//! class that they accept.
//!
//! - [`functions`] and [`types`] classify catalog objects. [`objects`] finds out whether they exist on all nodes.
//! - [`extensions`] lists the stable functions of extensions that are portable.
//! - [`hoisting`] finds the expressions that the coordinator evaluates once and sends as parameters. [`settings`] finds the exceptions.
//! - [`literals`] become parameters too, where that cannot change the plan.
//! - [`speculation`] evaluates key values in advance, without raising their errors.

mod extensions;
mod functions;
pub(in crate::cluster) mod hoisting;
pub(super) mod literals;
mod objects;
pub mod settings;
pub(in crate::cluster) mod speculation;
mod types;

pub use catalog::contains_oid_alias;
pub use functions::of_function;
pub use objects::is_on_all_nodes;
pub use speculation::is_unsafe_for_pruning;
pub use types::is_transferable;

use super::function_effects;
use crate::pg::catalog::{self, Catalog};
use crate::pg::compat;
use crate::pg::node::{NodeRef, Ref, View, items};
use crate::pg::pg_sys::{self, NodeTag, Oid, Query};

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
    match node.view() {
        View::FuncExpr(_) | View::OpExpr(_) | View::CoerceViaIO(_) => {
            operands(node).into_iter().chain([node]).any(|value| types::has_styled_text(value.result_type()))
        }
        _ => !compat::is_returning_input(node),
    }
}

/// The class of one node of a query, without regard to its children. Whether its tables, system columns and parameters are available on the other node is
/// for the caller to decide.
pub fn of_node(node: NodeRef) -> Shippability {
    use Shippability::*;
    let own = match node.view() {
        View::Query(query) if has_ambiguous_keys(query) => return CoordinatorOnly,
        _ if is_structure(node) => return Portable,
        View::SubPlan(_)
        | View::AlternativeSubPlan(_)
        | View::PlaceHolderVar(_)
        | View::NextValueExpr(_)
        | View::CurrentOfExpr(_) => {
            return CoordinatorOnly;
        }
        View::SQLValueFunction(_) => NodeDependent,
        View::Var(column) if column.is_table_oid() => NodeDependent,
        View::Const(_) if types::is_builtin_search_configuration(node) => return Portable,
        View::Const(_) if !types::has_literal(node) => CoordinatorOnly,
        View::Var(_)
        | View::Const(_)
        | View::Param(_)
        | View::Aggref(_)
        | View::GroupingFunc(_)
        | View::WindowFunc(_)
        | View::SubscriptingRef(_)
        | View::FuncExpr(_)
        | View::NamedArgExpr(_)
        | View::OpExpr(_)
        | View::DistinctExpr(_)
        | View::NullIfExpr(_)
        | View::ScalarArrayOpExpr(_)
        | View::BoolExpr(_)
        | View::SubLink(_)
        | View::FieldSelect(_)
        | View::FieldStore(_)
        | View::RelabelType(_)
        | View::CoerceViaIO(_)
        | View::ArrayCoerceExpr(_)
        | View::CollateExpr(_)
        | View::CaseExpr(_)
        | View::CaseTestExpr(_)
        | View::ArrayExpr(_)
        | View::RowExpr(_)
        | View::RowCompareExpr(_)
        | View::CoalesceExpr(_)
        | View::MinMaxExpr(_)
        | View::NullTest(_)
        | View::BooleanTest(_)
        | View::CoerceToDomain(_)
        | View::SetToDefault(_) => Portable,
        // XML and SQL/JSON constructs.
        _ => return Formatting,
    };
    // Within a row or passed on as it is, an OID is harmless.
    let inspects_oid = !matches!(node.view(), View::RowExpr(_)) && operands(node).into_iter().any(types::is_local_oid);
    let mut own = if inspects_oid { own.max(NodeDependent) } else { own };
    let operator = node.cast::<pg_sys::OpExpr>().map(|call| Catalog::Operator.object(call.opno));
    let named = [Catalog::Type.object(node.result_type()), Catalog::Collation.object(node.collation())];
    if node.as_var().is_none() && !named.into_iter().chain(operator).all(objects::is_on_all_nodes) {
        return CoordinatorOnly;
    }
    if function_effects::domain_changes_settings(node) {
        own = own.max(NodeDependent);
    }
    if let Some(defaults) = function_effects::default_arguments(node) {
        defaults.walk(|part| own = own.max(of_node(part)));
    }
    settings::of_call(node).unwrap_or_else(|| node.functions().into_iter().map(of_function).fold(own, Ord::max))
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
    node.for_each_child(|child| match child.view() {
        View::Query(_) => {}
        _ if is_structure(child) => found.extend(operands(child)),
        _ => found.push(child),
    });
    found
}

/// Whether parsing a planned expression's text gives this node the collations that it has. The planner removes COLLATE clauses.
pub fn keeps_collation(node: NodeRef) -> bool {
    if is_structure(node)
        || matches!(node.view(), View::Var(_) | View::Const(_) | View::CaseTestExpr(_) | View::FieldSelect(_))
    {
        return true;
    }
    let (none, default) = (Oid::INVALID, pg_sys::DEFAULT_COLLATION_OID);
    let mut inputs: Vec<_> =
        operands(node).into_iter().map(NodeRef::collation).filter(|found| *found != none).collect();
    // The default collation yields to any other.
    inputs.sort_by_key(|found| *found == default);
    let derived = inputs.first().copied().unwrap_or_else(|| catalog::type_collation(node.result_type()));
    let is_unambiguous = inputs.iter().all(|found| [derived, default].contains(found));
    [node.input_collation(), node.collation()].iter().all(|own| *own == none || is_unambiguous && *own == derived)
}
