//! Whether a defining query gives the same result in every session. Some functions are STABLE only because of arguments
//! that a call may not have: `jsonb_agg` depends on the time zone for `timestamptz`, but on nothing for `integer`.

use crate::pg::catalog::{self, Function};
use crate::pg::node::{NodeRef, Ref, children, items};
use crate::pg::pg_sys::{self, Aggref, FuncExpr, Oid, OpExpr, Query};

/// Types whose output functions are IMMUTABLE. `bytea` is missing, because it depends on `bytea_output` nevertheless.
const FIXED_TEXT: [Oid; 14] = [
    pg_sys::BOOLOID,
    pg_sys::INT2OID,
    pg_sys::INT4OID,
    pg_sys::INT8OID,
    pg_sys::FLOAT4OID,
    pg_sys::FLOAT8OID,
    pg_sys::NUMERICOID,
    pg_sys::TEXTOID,
    pg_sys::VARCHAROID,
    pg_sys::BPCHAROID,
    pg_sys::UNKNOWNOID,
    pg_sys::UUIDOID,
    pg_sys::JSONOID,
    pg_sys::JSONBOID,
];
/// JSON has these in ISO 8601, regardless of `DateStyle`.
const FIXED_JSON: [Oid; 2] = [pg_sys::DATEOID, pg_sys::TIMESTAMPOID];

fn is_immutable_call(function: Oid, arguments: &[NodeRef]) -> bool {
    let all_fixed = |more: &[Oid]| {
        arguments.iter().map(|argument| catalog::base_type(argument.result_type())).all(|r#type| {
            let element = catalog::element_type(r#type);
            FIXED_TEXT.iter().chain(more).any(|fixed| [r#type, element].contains(fixed))
        })
    };
    catalog::is_builtin(function)
        && match Function::get(function).name.replace("jsonb", "json").as_str() {
            "to_json" | "array_to_json" | "json_agg" | "json_object_agg" | "json_build_object" | "json_build_array" => {
                all_fixed(&FIXED_JSON)
            }
            "concat" | "concat_ws" | "format" | "array_to_string" | "textanycat" | "anytextcat" => all_fixed(&[]),
            "extract" | "date_part" => {
                let field = arguments.first().and_then(|field| field.constant_value::<String>());
                field.is_some_and(|field| field.eq_ignore_ascii_case("epoch"))
            }
            _ => false,
        }
}

/// Asks PostgreSQL about a copy of the query in which the harmless calls name an IMMUTABLE function.
pub fn is_mutable(query: Ref<Query>) -> bool {
    let copy = query.copy().node();
    let masked = |function, arguments: Vec<NodeRef>| match is_immutable_call(function, &arguments) {
        true => pg_sys::F_INT4PL.into(),
        false => function,
    };
    // SAFETY: the copy is private and never executed. The check only reads it and the catalog.
    unsafe {
        copy.walk(|node| {
            if let Some(call) = node.cast::<FuncExpr>() {
                (*call.raw()).funcid = masked(call.funcid, children!(call.args));
            } else if let Some(call) = node.cast::<OpExpr>() {
                (*call.raw()).opfuncid = masked(pg_sys::get_opcode(call.opno), children!(call.args));
            } else if let Some(call) = node.cast::<Aggref>() {
                let arguments = items!(call.args, TargetEntry).filter(|argument| !argument.resjunk);
                (*call.raw()).aggfnoid = masked(call.aggfnoid, arguments.map(|argument| argument.value()).collect());
            }
        });
        pg_sys::contain_mutable_functions(copy.raw())
    }
}
