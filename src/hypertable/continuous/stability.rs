//! Whether a defining query gives the same result in every session. Some functions are STABLE only because of arguments
//! that a call may not have: `jsonb_agg` depends on the time zone for `timestamptz`, but on nothing for `integer`.

use crate::pg::catalog::{self, BuiltinType, Function};
use crate::pg::node::{NodeRef, Ref, View, children, items, set};
use crate::pg::pg_sys::{self, Oid, Query};
use pgrx::datum::Interval;

/// Types whose output functions are IMMUTABLE. `bytea` is missing, because it depends on `bytea_output` nevertheless.
const FIXED_TEXT: [Oid; 14] = [
    BuiltinType::Bool.oid(),
    BuiltinType::Int2.oid(),
    BuiltinType::Int4.oid(),
    BuiltinType::Int8.oid(),
    BuiltinType::Float4.oid(),
    BuiltinType::Float8.oid(),
    BuiltinType::Numeric.oid(),
    BuiltinType::Text.oid(),
    BuiltinType::Varchar.oid(),
    BuiltinType::Bpchar.oid(),
    BuiltinType::Unknown.oid(),
    BuiltinType::Uuid.oid(),
    BuiltinType::Json.oid(),
    BuiltinType::Jsonb.oid(),
];
/// JSON has these in ISO 8601, regardless of `DateStyle`.
const FIXED_JSON: [Oid; 2] = [BuiltinType::Date.oid(), BuiltinType::Timestamp.oid()];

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
            "timestamptz_pl_interval" | "timestamptz_mi_interval" => {
                let interval = arguments.last().and_then(|interval| interval.constant_value::<Interval>());
                interval.is_some_and(|interval| interval.months() == 0 && interval.days() == 0)
            }
            _ => false,
        }
}

/// Asks PostgreSQL about a copy of the query in which the harmless calls name an IMMUTABLE function.
pub fn is_mutable(query: Ref<Query>) -> bool {
    let copy = query.copy().node();
    let masked = |function, arguments: Vec<NodeRef>| match is_immutable_call(function, &arguments) {
        true => Oid::from(pg_sys::F_INT4PL),
        false => function,
    };
    // The copy is never executed.
    copy.walk(|node| match node.view() {
        View::FuncExpr(call) => set!(call, funcid = masked(call.funcid, children!(call.args))),
        View::OpExpr(call) | View::DistinctExpr(call) | View::NullIfExpr(call) => {
            set!(call, opfuncid = masked(call.function(), children!(call.args)))
        }
        View::Aggref(call) => {
            let arguments = items!(call.args, TargetEntry).filter(|argument| !argument.resjunk);
            set!(call, aggfnoid = masked(call.aggfnoid, arguments.map(|argument| argument.value()).collect()));
        }
        _ => {}
    });
    copy.is_mutable()
}
