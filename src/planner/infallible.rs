//! Recognizes expressions that may be evaluated for additional rows, because no row makes them raise an error.
//!
//! Overflow is disregarded for numerics (131,072 digits), and for times that are cast or shifted by a constant (the year 294276).

use crate::pg::OidExt;
use crate::pg::node::{NodeRef, Ref, children, items};
use crate::pg::pg_sys::{NodeTag::*, *};

/// Of a whole expression or query. It is also deterministic.
pub fn is_infallible(node: NodeRef) -> bool {
    if can_fail(node) { is_folded(node) } else { !node.any_child(&mut |child| !is_infallible(child)) }
}

/// The planner evaluates such an expression, whichever rows there are.
fn is_folded(node: NodeRef) -> bool {
    let has_others = node.contains(&mut |part| {
        !matches!(part.tag(), T_Const | T_List | T_OpExpr | T_FuncExpr | T_RelabelType | T_CoerceViaIO)
    });
    // SAFETY: the handle is a well-formed expression.
    !has_others && !unsafe { contain_mutable_functions(node.raw()) || expression_returns_set(node.raw()) }
}

/// Of the node itself, without its arguments.
pub fn can_fail(node: NodeRef) -> bool {
    if let Some(call) = node.cast::<OpExpr>() {
        return !compares(call.opno)
            && !node.functions().iter().all(|function| is_total(*function, &children!(call.args)));
    }
    if let Some(query) = node.cast::<Query>() {
        let is_irregular = items!(query.rtable, RangeTblEntry)
            .any(|entry| entry.self_reference || entry.relkind as u8 == RELKIND_FOREIGN_TABLE);
        return is_irregular || query.has_limit() || query.hasDistinctOn || !query.rowMarks.is_null();
    }
    !(node.cast::<FuncExpr>().is_some_and(|call| is_total(call.funcid, &children!(call.args)))
        || node.cast::<ScalarArrayOpExpr>().is_some_and(|call| compares(call.opno))
        || node.cast::<Aggref>().is_some_and(is_exact)
        || node.cast::<ArrayExpr>().is_some_and(|array| !array.multidims)
        || node
            .cast::<SubLink>()
            .is_some_and(|link| matches!(link.subLinkType, SubLinkType::EXISTS_SUBLINK | SubLinkType::ANY_SUBLINK))
        || matches!(
            node.tag(),
            T_Var
                | T_Const
                | T_Param
                | T_List
                | T_FromExpr
                | T_JoinExpr
                | T_RangeTblRef
                | T_TargetEntry
                | T_SortGroupClause
                | T_SetOperationStmt
                | T_BoolExpr
                | T_NullTest
                | T_BooleanTest
                | T_RelabelType
                | T_CollateExpr
                | T_CoalesceExpr
                | T_CaseExpr
                | T_CaseTestExpr
                | T_MinMaxExpr
                | T_SQLValueFunction
        ))
}

fn is_total(function: Oid, arguments: &[NodeRef]) -> bool {
    let is_constant = |number: usize| arguments.get(number).is_some_and(|argument| is_folded(*argument));
    let second = || arguments.get(1).map(|argument| argument.without_implicit_casts());
    match function.to_u32() {
        F_NOW
        | F_LOWER_TEXT
        | F_UPPER_TEXT
        | F_BTRIM_TEXT
        | F_LENGTH_TEXT
        | F_TEXT_BPCHAR
        | F_NUMERIC_ADD
        | F_NUMERIC_SUB
        | F_NUMERIC_MUL
        | F_JSONB_OBJECT_FIELD
        | F_JSONB_OBJECT_FIELD_TEXT
        | F_JSONB_EXTRACT_PATH
        | F_JSONB_EXTRACT_PATH_TEXT
        | F_JSONB_CONTAINS
        | F_STRING_TO_ARRAY_TEXT_TEXT
        | F_DATE_TIMESTAMP
        | F_DATE_TIMESTAMPTZ
        | F_TIMESTAMP_DATE
        | F_TIMESTAMPTZ_DATE
        | F_TIMESTAMP_TIMESTAMPTZ
        | F_TIMESTAMPTZ_TIMESTAMP => true,
        F_DATE_PLI
        | F_DATE_MII
        | F_DATE_PL_INTERVAL
        | F_DATE_MI_INTERVAL
        | F_TIMESTAMP_PL_INTERVAL
        | F_TIMESTAMP_MI_INTERVAL
        | F_TIMESTAMPTZ_PL_INTERVAL
        | F_TIMESTAMPTZ_MI_INTERVAL => is_constant(1),
        F_DATE_TRUNC_TEXT_TIMESTAMP
        | F_DATE_TRUNC_TEXT_TIMESTAMPTZ
        | F_EXTRACT_TEXT_DATE
        | F_EXTRACT_TEXT_TIMESTAMP
        | F_EXTRACT_TEXT_TIMESTAMPTZ => is_constant(0),
        F_INT4DIV | F_INT4MOD | F_INT84DIV | F_INT8MOD | F_NUMERIC_DIV => {
            second().and_then(NodeRef::constant_value::<i32>).is_some_and(|divisor| divisor > 0)
        }
        F_TEXTLIKE | F_TEXTNLIKE | F_TEXTICLIKE | F_TEXTICNLIKE => {
            second().and_then(NodeRef::cast::<Const>).is_some_and(|pattern| {
                // SAFETY: the constant is a string that is not null.
                !pattern.constisnull
                    && !unsafe { std::ffi::CStr::from_ptr(text_to_cstring(pattern.constvalue.cast_mut_ptr())) }
                        .to_bytes()
                        .ends_with(b"\\")
            })
        }
        number => {
            number < FirstNormalObjectId
                // SAFETY: the function exists, since an expression calls it.
                && unsafe { get_func_leakproof(function) && func_volatile(function) as u8 != PROVOLATILE_VOLATILE }
        }
    }
}

/// Whether an aggregate function can neither overflow nor depend on row order.
pub fn is_exact(call: Ref<Aggref>) -> bool {
    if call.agglevelsup != 0 || !call.aggdirectargs.is_null() || !call.aggorder.is_null() || !is_built_in(call.aggfnoid)
    {
        return false;
    }
    let exact = |of: &Oid| matches!(*of, INT2OID | INT4OID | INT8OID | NUMERICOID);
    // SAFETY: `aggargtypes` is a list of OIDs.
    let types = unsafe { crate::pg::compat::oid_list(call.aggargtypes) };
    match name_of(call.aggfnoid).as_slice() {
        // SAFETY: a catalog lookup during planning, which accepts any OID.
        b"min" | b"max" => types.iter().all(|of| unsafe { get_typtype(*of) } as u8 == TYPTYPE_BASE),
        b"count" | b"bool_and" | b"bool_or" | b"every" | b"bit_and" | b"bit_or" => true,
        b"sum" | b"avg" | b"stddev" | b"stddev_samp" | b"stddev_pop" | b"variance" | b"var_samp" | b"var_pop" => {
            types.iter().all(exact)
        }
        _ => false,
    }
}

fn is_built_in(function: Oid) -> bool {
    function.to_u32() < FirstNormalObjectId
}

pub fn name_of(function: Oid) -> Vec<u8> {
    // SAFETY: a catalog look-up; the name is a string of its own.
    unsafe {
        let name = get_func_name(function);
        if name.is_null() { Vec::new() } else { std::ffi::CStr::from_ptr(name).to_bytes().to_vec() }
    }
}

/// Whether an operator compares, as those of B-trees do and their negators.
pub fn compares(operator: Oid) -> bool {
    // SAFETY: catalog look-ups; the cache's entry stays.
    unsafe {
        let (mut left, mut right) = (InvalidOid, InvalidOid);
        op_input_types(operator, &raw mut left, &raw mut right);
        // A prefix operator has no left type.
        if left.is_invalid() {
            return false;
        }
        let family = (*lookup_type_cache(left, TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
        let known = |operator| family.is_valid() && op_in_opfamily(operator, family);
        is_built_in(operator) && (known(operator) || known(get_negator(operator)))
    }
}
