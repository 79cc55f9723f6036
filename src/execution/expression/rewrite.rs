//! Rewrites expressions into equivalent forms that have kernels. The plan's own nodes are not modified.

use crate::pg::catalog::{BuiltinType, operators};
use crate::pg::node::{
    NodeList, NodeRef, Ref, bool_expr, build, case_when, children, comparison, construct, make, nodes, set,
};
use crate::pg::pg_sys::{self, BoolExprType, NodeTag, Oid};
use crate::pg::types::array::FlatArray;
use crate::pg::types::varlena;

/// Longer arrays are left to PostgreSQL, which can hash them.
const MAX_EXPANDED_ELEMENTS: usize = 16;

/// A copy in which the outermost nodes that have a replacement are replaced.
pub fn substitute(expression: NodeRef, replacement: &dyn Fn(NodeRef) -> Option<NodeRef>) -> NodeRef {
    replacement(expression).unwrap_or_else(|| expression.map_children(&mut |child| substitute(child, replacement)))
}

/// A condition of `CASE argument WHEN ...` with the argument in place of its placeholder. `None` if a nested node might define its own placeholder.
pub fn case_condition(condition: NodeRef, argument: NodeRef) -> Option<NodeRef> {
    use NodeTag::{
        T_BoolExpr, T_CaseTestExpr, T_CoerceViaIO, T_Const, T_FuncExpr, T_List, T_OpExpr, T_Param, T_RelabelType, T_Var,
    };
    let plain = [
        T_BoolExpr,
        T_CaseTestExpr,
        T_CoerceViaIO,
        T_Const,
        T_FuncExpr,
        T_List,
        T_OpExpr,
        T_Param,
        T_RelabelType,
        T_Var,
    ];
    (!condition.contains(&mut |node| !plain.contains(&node.tag())))
        .then(|| substitute(condition, &|node| (node.tag() == T_CaseTestExpr).then_some(argument)))
}

/// `left operator right`, ready for execution.
pub fn operation(operator: Oid, collation: Oid, operands: [NodeRef; 2]) -> NodeRef {
    let node = comparison(operator, collation, operands);
    node.as_op().into_iter().for_each(|call| set!(call, opfuncid = call.function()));
    node
}

/// `(a, b) < (c, d)` as `CASE WHEN a = c THEN b < d ELSE a < c END`.
pub fn expand_rows(test: Ref<pg_sys::RowCompareExpr>) -> Option<NodeRef> {
    let [operators, families, collations] =
        [nodes!(test.opnos), nodes!(test.opfamilies), nodes!(test.inputcollids)].map(NodeList::oids);
    let (left, right) = (children!(test.largs), children!(test.rargs));
    let compare = |operator, field: usize| operation(operator, collations[field], [left[field], right[field]]);
    let last = operators.len().checked_sub(1).filter(|last| *last < MAX_EXPANDED_ELEMENTS)?;
    (0..last).try_rfold(compare(operators[last], last), |rest, field| {
        let (left_type, right_type) = operators::input_types(operators[field]);
        let equality = operators::btree_member(families[field], left_type, right_type, build::Strategy::Equal);
        let condition = (equality != Oid::INVALID).then(|| compare(equality, field))?;
        Some(case_when(condition, Some(rest), compare(operators[field], field)))
    })
}

/// `value operator ANY (constant array)` as an OR, or ALL as an AND.
pub fn expand_array(test: Ref<pg_sys::ScalarArrayOpExpr>) -> Option<NodeRef> {
    let [value, array] = nodes!(test.args).pair()?;
    // SAFETY: the second operand is an array.
    let flat = unsafe { FlatArray::from_datum(array.datum()?) };
    let elements = Some(flat.elements()).filter(|elements| (1..=MAX_EXPANDED_ELEMENTS).contains(&elements.len()))?;
    let conditions = elements.map(|element| {
        // SAFETY: the element has the array's element type, and lives in the plan or the current memory context.
        let element = unsafe { construct::datum_constant(flat.element_type(), -1, array.collation(), element) };
        operation(test.opno, test.inputcollid, [value, element])
    });
    Some(bool_expr(if test.useOr { BoolExprType::OR_EXPR } else { BoolExprType::AND_EXPR }, conditions))
}

/// The result of a value's output function.
fn as_text(value: NodeRef) -> NodeRef {
    if matches!(BuiltinType::of(value.result_type()), Some(BuiltinType::Text | BuiltinType::Varchar)) {
        return value;
    }
    make!(CoerceViaIO, arg = value, resulttype = BuiltinType::Text.oid(), resultcollid = pg_sys::DEFAULT_COLLATION_OID)
        .node()
}

/// `concat`, `concat_ws`, or `format` with only `%s`, as a call with text arguments. Also returns the strings to join, and whether the first is a separator.
pub fn concat_of_texts(expression: NodeRef) -> Option<(NodeRef, Vec<NodeRef>, bool)> {
    let call = expression.as_func().filter(|call| !call.funcvariadic)?;
    let function = Some(call.funcid.to_u32())
        .filter(|function| [pg_sys::F_CONCAT, pg_sys::F_CONCAT_WS, pg_sys::F_FORMAT_TEXT_ANY].contains(function))?;
    let texts: Vec<NodeRef> = children!(call.args).into_iter().map(as_text).collect();
    let rewritten = call.shallow_copy();
    set!(rewritten, args = texts.clone());
    let rewritten = rewritten.node();
    if function != pg_sys::F_FORMAT_TEXT_ANY {
        return Some((rewritten, texts, function == pg_sys::F_CONCAT_WS));
    }
    let format = texts[0].as_const().filter(|format| !format.constisnull)?;
    // SAFETY: the constant is a text that is not null.
    let format =
        str::from_utf8(unsafe { varlena::bytes(format.constvalue) }).ok().filter(|format| format.is_ascii())?;
    let literals: Vec<&str> = format.split("%s").collect();
    if literals.len() != texts.len() || literals.iter().any(|literal| literal.contains('%')) {
        return None;
    }
    let parts = literals.into_iter().zip(1..).flat_map(|(literal, next)| {
        [(!literal.is_empty()).then(|| build::constant(BuiltinType::Text.oid(), literal)), texts.get(next).copied()]
    });
    Some((rewritten, parts.flatten().collect(), false))
}
