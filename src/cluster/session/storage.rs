//! Runs `pg_relation_size`, `brin_summarize_range` and similar functions on the node that has the rows of an unsharded table.
//!
//! `pg_relation_size` of a columnar table counts the virtual blocks that `ctid` refers to. Tools copy a table in ranges up to that size.

use super::redirect::builtins::{Builtin, Family};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::settings::Scope;
use crate::cluster::participant::{self, relay};
use crate::cluster::planner::statistics;
use crate::cluster::transport::node_query;
use crate::pg::catalog::{self, Catalog, Function, RelKind, lookup, relations, unsharded};
use crate::pg::error::OrRaise;
use crate::pg::fmgr::call;
use crate::pg::fmgr::frame::Frame;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use crate::pg::types::text_io;
use pgrx::prelude::*;

extension_sql_file!("storage.sql", name = "storage_functions", requires = ["internal_schema"]);

/// Sizes are public, whereas a cast to `regclass` needs USAGE on the schema.
pub(super) const BY_NAME: &str = "(SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = (parse_ident($1))[1]::name AND c.relname = (parse_ident($1))[2]::name)";

/// A relation on another node.
struct Remote {
    node: NodeId,
    /// The value of `$1` in the expression.
    name: String,
    /// Computes the relation's OID there. TOAST relations have other names on each node.
    expression: String,
}

fn locate(relation: Oid) -> Option<Remote> {
    let by_name = |node| Remote { node, name: relations::sql_name(relation), expression: BY_NAME.into() };
    match RelKind::of(relation) {
        RelKind::TOAST => {
            let mut owners = catalog::dependencies(Catalog::Relation.object(relation)).into_iter();
            let table = locate(owners.find(|(class, _)| Catalog::Relation.is(*class))?.1)?;
            Some(Remote { expression: format!("(SELECT reltoastrelid FROM pg_class WHERE oid = {BY_NAME})"), ..table })
        }
        RelKind::INDEX => {
            let table = locate(lookup::index_table(relation)?)?;
            let expression =
                format!("(SELECT min(indexrelid) FROM pg_index WHERE indisvalid AND indrelid = {})", table.expression);
            Some(if table.expression == BY_NAME { by_name(table.node) } else { Remote { expression, ..table } })
        }
        _ if unsharded::is_remote(relation) => {
            statistics::owner(&*super::cluster_for(Scope::Cluster)?, relation).map(by_name)
        }
        _ => None,
    }
}

const RELATION_SIZE: [u32; 2] = [pg_sys::F_PG_RELATION_SIZE_REGCLASS, pg_sys::F_PG_RELATION_SIZE_REGCLASS_TEXT];

/// For a server without a cluster, which redirects no other function.
pub fn redirect_relation_size(call: Ref<pg_sys::FuncExpr>) {
    if RELATION_SIZE.contains(&call.funcid.to_u32())
        && let Some(builtin) = Builtin::find(call.funcid)
        && let Some(function) = builtin.replacement()
    {
        super::redirect::replace_call(call, builtin, function, false);
    }
}

/// The short form of `pg_relation_size` is an SQL function. Unless it is inlined, the planner sees its body, wherever it is called. Raises nothing.
pub fn prevents_inlining(function: Oid) -> bool {
    function.to_u32() == pg_sys::F_PG_RELATION_SIZE_REGCLASS
}

/// `None` unless the call asks for the main fork of a columnar table.
fn virtual_size(builtin: &Builtin, frame: Frame) -> Option<pg_sys::Datum> {
    // SAFETY: the second argument of these functions is text.
    let fork = || frame.value(1).and_then(|fork| unsafe { String::from_datum(fork, false) });
    if !RELATION_SIZE.contains(&builtin.oid) || builtin.arguments.len() > 1 && fork()? != "main" {
        return None;
    }
    crate::columnar::virtual_bytes(frame.relation(0)?)?.into_datum()
}

#[pg_extern(sql = false)]
fn redirected_storage(frame: Frame) -> pgrx::Internal {
    call_on_owner(frame).into()
}

fn call_on_owner(frame: Frame) -> Option<pg_sys::Datum> {
    let definition = Function::get(frame.function());
    let builtin = Builtin::authorize_namesake(Family::Storage, &definition).or_raise();
    let arguments = (0..builtin.arguments.len()).map(|number| frame.value(number)).collect::<Option<Vec<_>>>()?;
    // `run_on_nodes` asks about one node's files.
    let is_for_node = participant::is_active() && !relay::is_upstream();
    let Some(Remote { node, name, expression }) = frame.relation(0).filter(|_| !is_for_node).and_then(locate) else {
        if let Some(size) = virtual_size(builtin, frame) {
            return Some(size);
        }
        // SAFETY: the replacement has the arguments of the original. The short form is an SQL function for the main fork.
        return unsafe {
            match builtin.oid {
                pg_sys::F_PG_RELATION_SIZE_REGCLASS => call::function(
                    pg_sys::F_PG_RELATION_SIZE_REGCLASS_TEXT.into(),
                    &[arguments[0], "main".into_datum()?],
                ),
                function => call::function(function.into(), &arguments),
            }
        };
    };
    // SAFETY: the argument has its declared type.
    let second = arguments.get(1).map(|value| unsafe { text_io::output(builtin.arguments[1].oid(), *value) });
    let statement = format!("SELECT {}({expression}{})", builtin.name(), if second.is_some() { ", $2" } else { "" });
    let parameters = Vec::from_iter([name.as_str()].into_iter().chain(second.as_deref()));
    let result = server::with_system_names(|| node_query::scalar(node, &statement, &parameters)).or_raise()?;
    Some(text_io::input(definition.result, &result))
}
