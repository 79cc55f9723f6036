//! Rewrites expressions into equivalent forms that have kernels. The plan's own nodes are not modified.

use crate::pg::node::{NodeRef, Ref, bool_expr, build, case_when, children, comparison, list_of};
use crate::pg::pg_sys::{self, BoolExprType, NodeTag, Oid};
use crate::pg::types::varlena;

/// Longer arrays are left to PostgreSQL, which can hash them.
const MAX_EXPANDED_ELEMENTS: i32 = 16;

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
    // SAFETY: the node is a new OpExpr.
    unsafe { pg_sys::set_opfuncid(node.raw()) };
    node
}

/// `(a, b) < (c, d)` as `CASE WHEN a = c THEN b < d ELSE a < c END`.
pub fn expand_rows(test: Ref<pg_sys::RowCompareExpr>) -> Option<NodeRef> {
    // SAFETY: these three fields are lists of OIDs.
    let [operators, families, collations] =
        [test.opnos, test.opfamilies, test.inputcollids].map(|list| unsafe { crate::pg::compat::oid_list(list) });
    let (left, right) = (children!(test.largs), children!(test.rargs));
    let compare = |operator, field: usize| operation(operator, collations[field], [left[field], right[field]]);
    let last = operators.len().checked_sub(1).filter(|last| *last < MAX_EXPANDED_ELEMENTS as usize)?;
    // SAFETY: catalog lookups inside the query's transaction, for operators of its plan.
    (0..last).try_rfold(compare(operators[last], last), |rest, field| unsafe {
        let (mut left_type, mut right_type) = (Oid::INVALID, Oid::INVALID);
        pg_sys::op_input_types(operators[field], &mut left_type, &mut right_type);
        let equality =
            pg_sys::get_opfamily_member(families[field], left_type, right_type, pg_sys::BTEqualStrategyNumber as i16);
        let condition = (equality != Oid::INVALID).then(|| compare(equality, field))?;
        Some(case_when(condition, Some(rest), compare(operators[field], field)))
    })
}

/// `value operator ANY (constant array)` as an OR, or ALL as an AND.
pub fn expand_array(test: Ref<pg_sys::ScalarArrayOpExpr>) -> Option<NodeRef> {
    let [value, array] = children!(test.args)[..] else { return None };
    let array = array.cast::<pg_sys::Const>().filter(|array| !array.constisnull)?;
    let (mut len, mut by_value, mut align) = (0, false, 0);
    let (mut values, mut nulls, mut count) = (std::ptr::null_mut(), std::ptr::null_mut(), 0);
    // SAFETY: the constant is an array, and `deconstruct_array` returns `count` values and flags in the current memory context.
    unsafe {
        let flat = pg_sys::pg_detoast_datum(array.constvalue.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        let r#type = (*flat).elemtype;
        pg_sys::get_typlenbyvalalign(r#type, &mut len, &mut by_value, &mut align);
        pg_sys::deconstruct_array(flat, r#type, len.into(), by_value, align, &mut values, &mut nulls, &mut count);
        let condition = |index| {
            let element = pg_sys::makeConst(
                r#type,
                -1,
                array.constcollid,
                len.into(),
                *values.add(index),
                *nulls.add(index),
                by_value,
            );
            operation(test.opno, test.inputcollid, [value, Ref::of(element).node()])
        };
        let connective = if test.useOr { BoolExprType::OR_EXPR } else { BoolExprType::AND_EXPR };
        (1..=MAX_EXPANDED_ELEMENTS).contains(&count).then(|| bool_expr(connective, (0..count as usize).map(condition)))
    }
}

/// The result of a value's output function.
fn as_text(value: NodeRef) -> NodeRef {
    if matches!(value.result_type(), pg_sys::TEXTOID | pg_sys::VARCHAROID) {
        return value;
    }
    let (xpr, resultcollid) = (pg_sys::Expr { type_: NodeTag::T_CoerceViaIO }, pg_sys::DEFAULT_COLLATION_OID);
    // SAFETY: the tag matches the structure, and the operand is a valid node.
    unsafe {
        NodeRef::alloc(pg_sys::CoerceViaIO {
            xpr,
            arg: value.raw(),
            resulttype: pg_sys::TEXTOID,
            resultcollid,
            ..Default::default()
        })
    }
}

/// `concat`, `concat_ws`, or `format` with only `%s`, as a call with text arguments. Also returns the strings to join, and whether the first is a separator.
pub fn concat_of_texts(expression: NodeRef) -> Option<(NodeRef, Vec<NodeRef>, bool)> {
    let call = expression.cast::<pg_sys::FuncExpr>().filter(|call| !call.funcvariadic)?;
    let function = Some(call.funcid.to_u32())
        .filter(|function| [pg_sys::F_CONCAT, pg_sys::F_CONCAT_WS, pg_sys::F_FORMAT_TEXT_ANY].contains(function))?;
    let texts: Vec<NodeRef> = children!(call.args).into_iter().map(as_text).collect();
    // SAFETY: these functions accept arguments of any type.
    let rewritten = unsafe { NodeRef::alloc(pg_sys::FuncExpr { args: list_of(texts.iter().copied()), ..*call }) };
    if function != pg_sys::F_FORMAT_TEXT_ANY {
        return Some((rewritten, texts, function == pg_sys::F_CONCAT_WS));
    }
    let format = texts[0].cast::<pg_sys::Const>().filter(|format| !format.constisnull)?;
    // SAFETY: the constant is a text that is not null.
    let format =
        str::from_utf8(unsafe { varlena::bytes(format.constvalue) }).ok().filter(|format| format.is_ascii())?;
    let literals: Vec<&str> = format.split("%s").collect();
    if literals.len() != texts.len() || literals.iter().any(|literal| literal.contains('%')) {
        return None;
    }
    let parts = literals.into_iter().zip(1..).flat_map(|(literal, next)| {
        [(!literal.is_empty()).then(|| build::constant(pg_sys::TEXTOID, literal)), texts.get(next).copied()]
    });
    Some((rewritten, parts.flatten().collect(), false))
}
