//! Redirects the built-in functions that describe the calling backend, so that the result does not depend on where code runs. Since cluster version 3.
//!
//! - [`functions`]: the list. [`subject`]: what a call is about, judging by its statement.
//! - [`client`]: the client's process and connection. [`transaction_ids`]: IDs and snapshots. [`id_tables`]: the tables that store those.

mod client;
pub(super) mod functions;
mod id_tables;
mod subject;
pub(in crate::cluster) mod transaction_ids;

use super::redirect::{self, builtins};
use crate::cluster::planner::function_effects::SNAPSHOT_FUNCTION;
use crate::cluster::{participant, transport};
use crate::pg::catalog::{BuiltinType, Function, Volatility};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::{call, frame::Frame};
use crate::pg::node::{NodeRef, Ref, build, set};
use crate::pg::pg_sys::{Datum, FuncExpr, Oid};
use crate::pg::server::authentication;
use crate::pg::types::text_io;
use functions::{Kind, StateFunction};
use pgrx::prelude::*;
use std::cell::Cell;
use std::ffi::CStr;
use subject::Subject;

extension_sql_file!("schema.sql", name = "backend_state_functions", requires = ["internal_schema"]);

thread_local! {
    /// This backend has planned a call before ALTER EXTENSION created the replacements.
    static HAS_OLD_PLANS: Cell<bool> = const { Cell::new(false) };
}

/// The result of a call.
enum Answer {
    /// That of the built-in function in this backend.
    Original,
    Text(Option<String>),
}

/// The first argument of `current_setting` or `set_config` in lower case, if it is a constant.
pub fn setting_name(call: Ref<FuncExpr>) -> Option<String> {
    Some(String::from_utf8_lossy(call.positional_arguments().first()?.constant_bytes()?).to_ascii_lowercase())
}

fn called(call: Ref<FuncExpr>) -> Option<&'static StateFunction> {
    let function =
        functions::find(call.funcid).filter(|it| it.kind.concerns_coordinator() || participant::is_active())?;
    match function.kind {
        Kind::Setting => {
            let has_usual_form = || {
                call.positional_arguments().get(1).is_none_or(|missing_ok| missing_ok.constant_value() == Some(true))
            };
            setting_name(call)
                .map_or_else(has_usual_form, |name| transport::is_coordinator_only(&name))
                .then_some(function)
        }
        Kind::ClientOnly => None,
        _ => Some(function),
    }
}

/// Whether [`redirect`] has to see a call.
pub fn concerns(call: Ref<FuncExpr>) -> bool {
    called(call).is_some()
}

pub fn is_used_by(tree: NodeRef) -> bool {
    tree.contains(&mut |node| node.as_func().is_some_and(concerns))
}

/// Replaces the calls of a statement in place.
pub fn redirect(tree: NodeRef, text: &CStr, is_local: bool) {
    subject::of_calls(tree, text, is_local).into_iter().for_each(|(call, subject)| replace(call, subject));
}

/// The same for a default that COPY evaluates.
pub fn redirect_default(default: NodeRef, table: Oid) {
    default.walk(|node| node.as_func().into_iter().for_each(|call| replace(call, Subject::Table(table))));
}

/// Whether evaluating a default takes another node.
pub fn is_remote_default(default: NodeRef, table: Oid) -> bool {
    default.contains(&mut |node| node.as_func().and_then(called).is_some_and(|it| it.kind.concerns_transaction()))
        && transaction_ids::is_remote(table)
}

fn replace(call: Ref<FuncExpr>, subject: Subject) {
    let Some(function) = called(call) else { return };
    let name = match (function.kind, subject) {
        (Kind::Signal, _) => return client::check_signal(function, subject).or_raise(),
        (kind, Subject::ThisNode) if !kind.is_guarded() => return,
        (Kind::Snapshot, Subject::Table(table)) if transaction_ids::is_remote(table) => SNAPSHOT_FUNCTION,
        // The query cannot change during a statement, and a volatile default would prevent batching.
        (kind, _) if kind != Kind::Query && Volatility::of(call.funcid) == Volatility::Volatile => {
            c"redirected_volatile"
        }
        _ => c"redirected_stable",
    };
    let types =
        [BuiltinType::Cstring, BuiltinType::AnyElement, BuiltinType::Int8, BuiltinType::Text].map(BuiltinType::oid);
    let Some(replacement) = builtins::internal_function(name, &types) else { return HAS_OLD_PLANS.set(true) };
    let argument = call.positional_arguments().first().and_then(|argument| argument.cast_to(types[3]));
    let arguments = [
        redirect::cstring_constant(function.label),
        build::null(call.funcresulttype),
        build::constant(types[2], subject.encode()),
        argument.unwrap_or_else(|| build::null(types[3])),
    ];
    set!(call, funcid = replacement, args = arguments);
}

fn refusal(function: &StateFunction, place: &str, detail: &str, hint: &'static str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot call {} {place}", function.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    }
}

/// An expression is being prepared to call the built-in function itself. Unguarded: it owns nothing.
pub fn check_original(function: &StateFunction) {
    #[pg_guard]
    extern "C-unwind" fn check(function: &StateFunction) {
        let check =
            if function.kind.concerns_transaction() { transaction_ids::check_original } else { client::check_original };
        check(function).or_raise();
    }
    if function.kind.is_guarded() && !HAS_OLD_PLANS.get() {
        check(function);
    }
}

fn not_redirected(function: &StateFunction) -> OrochiError {
    let detail = "Outside a query, as in a constraint or an argument of EXECUTE, it would describe the wrong node.";
    refusal(function, "in this context on a cluster", detail, "Call it in a query or in a PL/pgSQL function.")
}

/// All arguments are untrusted.
#[pg_extern(sql = false)]
fn redirected_state(builtin: Option<&CStr>, frame: Frame) -> pgrx::Internal {
    pgrx::Internal::from(builtin.and_then(|builtin| evaluate(builtin, frame).or_raise()))
}

fn evaluate(label: &CStr, frame: Frame) -> Result<Option<Datum>, OrochiError> {
    let found =
        functions::ALL.iter().find(|it| it.label == label && !matches!(it.kind, Kind::Signal | Kind::ClientOnly));
    let found =
        found.map(|it| (it, Function::get(it.oid.into()))).filter(|(_, it)| it.result == frame.argument_type(1));
    let (function, definition) = found.ok_or_else(|| OrochiError::InvalidOption {
        what: format!("this function does not replace \"{}\"", label.to_string_lossy()),
        hint: "Call the built-in function instead.".into(),
    })?;
    if !authentication::may_execute(function.oid.into()) {
        return Err(OrochiError::Forbidden { what: format!("permission denied for function {}", function.name()) });
    }
    let subject = Subject::decode(frame.value(2).map_or(0, |value| value.value() as i64));
    let argument = frame.given(3).text();
    if definition.arguments.is_empty() != argument.is_none() {
        return Ok(None);
    }
    let answer = if function.kind.concerns_transaction() { transaction_ids::answer } else { client::answer };
    Ok(match answer(function, subject, argument.as_deref())? {
        Answer::Text(text) => text.map(|text| text_io::input(definition.result, &text)),
        Answer::Original => {
            // The only second argument is `missing_ok`.
            let texts = [argument.as_deref().unwrap_or_default(), "true"];
            let arguments =
                Vec::from_iter(definition.arguments.iter().zip(texts).map(|(kind, text)| text_io::input(*kind, text)));
            // SAFETY: none of these functions has more than two arguments, and each value comes from the input function of its type.
            unsafe { call::function(function.oid.into(), &arguments) }
        }
    })
}
