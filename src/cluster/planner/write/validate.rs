//! Refuses writes that would behave differently on a cluster.

use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::executor::write::{fragment, transition, tree};
use crate::cluster::participant::relay;
use crate::pg::Rel;
use crate::pg::catalog::{BuiltinType, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{Ref, child};
use crate::pg::pg_sys::{self, Query};
use crate::pg::types::encoding;

pub fn table(table: Rel) -> Result<(), OrochiError> {
    if !encoding::database_is_utf8() {
        return Err(unsupported(
            "modify",
            table.oid(),
            "Nodes exchange rows in UTF8.",
            "Use a database with encoding UTF8.",
        ));
    }

    Ok(())
}

pub fn transition_tables(table: Rel) -> Result<(), OrochiError> {
    if transition::needs_scope(table) && !relay::is_available() {
        let detail = "Its triggers have transition tables, whose rows are fetched with the user's privileges.";
        return Err(unsupported("modify", table.oid(), detail, "Grant SELECT on all its rows, or use row triggers."));
    }
    Ok(())
}

pub fn statement(statement: Ref<Query>) -> Result<(), OrochiError> {
    let table = tree::target(statement).relid;

    if uses_system_columns(statement) {
        let detail = "The statement uses a system column, whose values are specific to one node.";
        return Err(unsupported("modify distributed", table, detail, "Identify rows by their primary key."));
    }
    Ok(())
}

/// RETURNING may have `xmin` and `xmax` of the target, which are those of the row's node. An unsharded table also has its `ctid`
/// anywhere, and `tableoid::regclass` in RETURNING, which travels as a name.
fn uses_system_columns(statement: Ref<Query>) -> bool {
    let numbers = [SystemColumn::Xmin, SystemColumn::Xmax].map(SystemColumn::number);
    let mut allowed = child!(statement.returningList).map_or_else(Vec::new, tree::columns);
    allowed.retain(|column| column.varno == statement.resultRelation && numbers.contains(&column.varattno));
    allowed.retain(|_| !uses_transaction_id(statement));
    if let Some(returned) = child!(statement.returningList).filter(|_| unsharded::is(tree::target(statement).relid)) {
        returned.walk(|node| {
            if node.cast::<pg_sys::RelabelType>().is_some_and(|cast| BuiltinType::Regclass.is(cast.resulttype)) {
                allowed.extend(
                    node.without_relabeling().as_var().filter(|column| column.varno == statement.resultRelation),
                );
            }
        });
    }
    statement.levels().into_iter().any(|level| {
        let mut system =
            tree::columns(level.node()).into_iter().filter(|column| column.varattno < 0 && !allowed.contains(column));
        system.any(|column| {
            let Some(entry) = level.entry(column.varno) else { return true };
            let is_joined = level == statement && column.varno != statement.resultRelation;
            if unsharded::is(entry.relid) && !is_joined {
                return column.varattno != SystemColumn::Ctid.number();
            }
            level == statement || level.is_correlated() || fragment::is_distributed(entry)
        })
    })
}

/// Whether a statement asks for the ID of the coordinator's transaction, which must not be compared with `xmin` on another node.
pub(super) fn uses_transaction_id(statement: Ref<Query>) -> bool {
    let functions = [
        pg_sys::F_PG_CURRENT_XACT_ID,
        pg_sys::F_PG_CURRENT_XACT_ID_IF_ASSIGNED,
        pg_sys::F_TXID_CURRENT,
        pg_sys::F_TXID_CURRENT_IF_ASSIGNED,
    ];
    statement.node().contains(&mut |node| node.functions().iter().any(|call| functions.contains(&call.to_u32())))
}
