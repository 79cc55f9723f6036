//! `orochi.create_distributed_function`, and the security label in which it stores its arguments.

use super::remote_call::RemoteCall;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::pg::catalog::{self, BuiltinType, Catalog, Function, invalidation, label, lookup, names};
use crate::pg::error::report::Report;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::session_state::CatalogCache;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::pg_catalog::pg_proc::{PgProc, ProArgMode};
use pgrx::pg_sys::Oid;
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use std::cell::OnceCell;
use std::ffi::CString;
use std::rc::Rc;

const SPLIT_HINT: &str = "Move the rest of its work into a VOLATILE function, and distribute that.";

/// The table's name survives a restore and a redistribution, and its group survives a rename.
#[derive(Serialize, Deserialize)]
struct Label {
    /// Among the input arguments, counted from 1. `None` for a single-shard table.
    argument: Option<usize>,
    schema: String,
    table: String,
    group: String,
}

pub struct Declaration {
    function: Oid,
    /// Its index in a call, and its type.
    pub argument: Option<(usize, Oid)>,
    pub group: String,
    remote_call: OnceCell<Result<RemoteCall, String>>,
}

thread_local! {
    static CACHE: CatalogCache<Option<Rc<Declaration>>> = const { CatalogCache::for_functions() };
}

impl Declaration {
    pub fn of(function: Oid) -> Option<Rc<Self>> {
        if !catalog::is_user_defined(function) {
            return None;
        }
        CatalogCache::get(&CACHE, function, || {
            let text = label::of_object(Catalog::Function.address(function), label::FUNCTION)?;
            Self::parse(function, &text).map(Rc::new)
        })
    }

    fn parse(function: Oid, text: &str) -> Option<Self> {
        let (label, definition) = (serde_json::from_str::<Label>(text).ok()?, Function::get(function));
        let argument = match label.argument {
            Some(number) => Some((number.checked_sub(1)?, *definition.arguments.get(number - 1)?)),
            None => None,
        };
        if BuiltinType::Trigger.is(definition.result) || argument.is_some_and(|(_, kind)| !is_key_type(kind)) {
            return None;
        }
        let table = lookup::relation(&CString::new(label.schema).ok()?, &CString::new(label.table).ok()?);
        let group = table.and_then(Distribution::of).and_then(|it| it.group().map(String::from)).unwrap_or(label.group);
        Some(Self { function, argument, group, remote_call: OnceCell::new() })
    }

    /// The error says why calls cannot be delegated.
    pub fn remote_call(&self) -> &Result<RemoteCall, String> {
        self.remote_call.get_or_init(|| {
            let _scratch = ScratchContext::enter();
            RemoteCall::new(self.function)
        })
    }
}

fn is_key_type(kind: Oid) -> bool {
    catalog::TypeKind::of(kind) != catalog::TypeKind::Pseudo && partition::hash_family(kind).is_some()
}

/// Once, in `_PG_init`.
pub fn register() {
    label::register(label::FUNCTION, |object, text| {
        if !Catalog::Function.is(object.classId)
            || text.is_some_and(|it| Declaration::parse(object.objectId, it).is_none())
        {
            let hint = "Use orochi.create_distributed_function(), which sets the label.".into();
            OrochiError::InvalidOption { what: "invalid label of a distributed function".into(), hint }.raise();
        }
        // Labels have no invalidation of their own.
        invalidation::invalidate_all_relations();
    });
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.create_distributed_function(function_name regprocedure, distribution_arg_name text DEFAULT NULL, colocate_with regclass DEFAULT NULL)
    RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.create_distributed_function(regprocedure, text, regclass) IS 'runs the calls of a function or procedure on the node that has the shard of one argument';
"#)]
fn create_distributed_function(function_name: Option<Oid>, argument: Option<&str>, colocate_with: Option<RegClass>) {
    server::forbid_if_read_only(c"orochi.create_distributed_function()");
    let Some(function) = function_name.filter(|function| PgProc::new(*function).is_some()) else {
        let hint = "Give its name and argument types, as in 'pay(int, numeric)'.";
        OrochiError::NoSuchObject { what: "function does not exist".into(), hint }.raise()
    };
    let signature = || spi::execute_one::<String>("SELECT $1::regprocedure::text", &[function.into()]);
    let name = server::with_system_names(signature).unwrap_or_default();
    let refuse = |sqlstate, (detail, hint)| OrochiError::OperationFailed {
        what: format!("cannot delegate calls of {name}"),
        sqlstate,
        detail,
        hint: Some(hint),
    };
    if map::current().or_raise().is_some_and(|map| map.cluster_version < Version::V3) {
        let reason = ("The cluster version is older than 3.".into(), "Finalize the rolling upgrade first.");
        refuse(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, reason).raise();
    }
    let label = (argument.is_some() || colocate_with.is_some()).then(|| {
        let label = new_label(function, argument, colocate_with.map(|table| table.0));
        let label = label.map_err(|reason| refuse(PgSqlErrorCode::ERRCODE_INVALID_PARAMETER_VALUE, reason)).or_raise();
        match RemoteCall::new(function) {
            Err(detail) => refuse(PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED, (detail, SPLIT_HINT)).raise(),
            Ok(RemoteCall { doubt: Some(doubt), .. }) => warn_of_local_calls(&name, &doubt),
            Ok(_) => {}
        }
        spi::quote_literal(serde_json::to_string(&label).unwrap_or_default())
    });
    let statement =
        format!("SECURITY LABEL FOR orochi_function ON ROUTINE {name} IS {}", label.as_deref().unwrap_or("NULL"));
    server::with_system_names(|| spi::run(&statement));
}

fn warn_of_local_calls(function: &str, doubt: &str) {
    Report {
        message: format!("calls of {function} will run on the coordinator"),
        detail: Some(format!("It or code that it runs uses {doubt}, which may behave differently on another node.")),
        hint: Some(SPLIT_HINT.into()),
        ..Report::default()
    }
    .emit(PgLogLevel::WARNING);
}

/// The error is a detail and a hint.
fn new_label(function: Oid, argument: Option<&str>, table: Option<Oid>) -> Result<Label, (String, &'static str)> {
    let placement = table.and_then(|table| {
        let _locked = OpenRel::table(table, LockMode::AccessShare);
        Some((table, Distribution::of(table)?.group()?.to_owned(), DistributionKey::of(table)?))
    });
    let Some((table, group, key)) = placement else {
        return Err(("colocate_with is not a distributed table.".into(), "Name a table that the function uses."));
    };
    let hint = "Name an input argument, such as '$1', that has the type of the distribution column.";
    let argument = match (argument, key.is_single_shard()) {
        (None, true) => None,
        (Some(_), true) => return Err(("The table has a single shard.".into(), "Omit distribution_arg_name.")),
        (None, false) => return Err(("distribution_arg_name is missing.".into(), hint)),
        (Some(name), false) => match find_argument(function, name) {
            Some((number, kind)) if is_key_type(kind) && partition::hash_family(kind) == Some(key.family) => {
                Some(number)
            }
            Some(_) => return Err((format!("Argument \"{name}\" is not hashed like the distribution column."), hint)),
            None => return Err((format!("It has no input argument \"{name}\"."), hint)),
        },
    };
    let [schema, table] = [names::schema(lookup::relation_schema(table)), names::relation(table)].map(names::display);
    Ok(Label { argument, schema, table, group })
}

/// The number and type of an input argument.
fn find_argument(function: Oid, wanted: &str) -> Option<(usize, Oid)> {
    let definition = PgProc::new(function)?;
    let all = definition.proargmodes().into_iter().zip(definition.proargnames());
    let mut inputs = all.filter(|(mode, _)| !matches!(mode, ProArgMode::Out | ProArgMode::Table));
    let by_name = inputs.position(|(_, name)| name.as_deref() == Some(wanted));
    let index = by_name.or_else(|| wanted.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1))?;
    Some((index + 1, *Function::get(function).arguments.get(index)?))
}
