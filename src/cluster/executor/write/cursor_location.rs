//! Identifies the row of a cursor by its location, where no locked primary key does.

use super::dispatch::{Dispatcher, Task};
use super::row_store::RowStore;
use super::scope::Scope;
use super::tree;
use crate::cluster::executor::row_location::numbered_shard;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::part;
use crate::cluster::transport::codec::Encoder;
use crate::pg::catalog::{BuiltinType, relations, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{NodeRef, build, construct};
use crate::pg::partition::HashKey;
use crate::pg::{Rel, server};
use std::ffi::CString;

/// `tableoid`, `ctid` and the distribution column, if there is one. That tells the node.
pub fn columns(table: Rel, relation: i32) -> Vec<NodeRef> {
    let key = HashKey::of(table).and_then(|key| (key.column() as usize).checked_sub(1));
    let mut columns = vec![SystemColumn::TableOid.var(relation), SystemColumn::Ctid.var(relation)];
    columns.extend(key.map(|position| construct::column(relation, &tree::table_columns(table)[position]).node()));
    columns
}

/// Locks the latest version of the row whose [`columns`] had these values, and returns the conditions that select it.
pub fn conditions(
    mut values: Vec<NodeRef>,
    relation: i32,
    dispatcher: Dispatcher,
) -> Result<Vec<NodeRef>, OrochiError> {
    let Some(oid) = values[0].datum().map(|oid| oid.value() as u32) else { return Ok(vec![construct::boolean(false)]) };
    let (target, outside) = (dispatcher.target, Dispatcher { scope: &Scope::default(), ..dispatcher.latest() });
    let node = target.node_of(values.get(2).copied().and_then(NodeRef::datum));
    let shard = match numbered_shard(oid) {
        Some(shard) => shard.oid.to_string(),
        None if unsharded::is(target.table.oid()) => relations::sql_name(oid.into()),
        None => oid.to_string(),
    };
    let (name, alias) = (target.table.sql_name(), part::alias(target.map.version, 0));
    let lock = format!(
        "SELECT FROM {name} AS {alias} WHERE tableoid = $1::text::oid AND ctid = $2::text::tid FOR NO KEY UPDATE"
    );
    [values[0], _] = latest_version(outside, node, &[CString::new(shard).ok(), text(values[1])])?;
    loop {
        // The lock waits for a concurrent update, or fails above READ COMMITTED.
        let parameters = &[text(values[0]), text(values[1])];
        outside.read(&[Task { parameters, ..Task::new(node, &lock, None) }])?;
        let [_, latest] = latest_version(outside, node, parameters)?;
        if std::mem::replace(&mut values[1], latest).equals(latest) {
            break;
        }
    }
    let matches = |(column, value): (NodeRef, NodeRef)| match value.is_null_constant() {
        true => construct::is_null(column),
        false => tree::equality(column, value),
    };
    Ok(columns(target.table, relation).into_iter().zip(values).map(matches).collect())
}

/// A constant as a parameter.
fn text(constant: NodeRef) -> Option<CString> {
    // SAFETY: the encoder is for the constant's type.
    Some(unsafe { Encoder::new(constant.result_type()).encode(constant.datum()?) }.to_owned())
}

/// Follows the update chain from a shard's name or OID and a ctid.
fn latest_version(
    dispatcher: Dispatcher,
    node: NodeId,
    [shard, tid]: &[Option<CString>; 2],
) -> Result<[NodeRef; 2], OrochiError> {
    let tids = tid.as_ref().and_then(|tid| CString::new(format!("{{\"{}\"}}", tid.to_string_lossy())).ok());
    let found = latest_versions(dispatcher, node, &[shard.clone(), tids])?.pop();
    found.ok_or_else(|| OrochiError::Internal(format!("node {node} has returned no ctid")))
}

/// The same for an array of ctids. Returns `tableoid` and `ctid` for each, which are unchanged if the row was deleted.
pub fn latest_versions(
    dispatcher: Dispatcher,
    node: NodeId,
    parameters: &[Option<CString>; 2],
) -> Result<Vec<[NodeRef; 2]>, OrochiError> {
    let sql =
        "SELECT shard::oid, currtid2(shard::text, unnest($2::text::tid[])) FROM regclassin(textout($1::text)) shard";
    let types = [BuiltinType::Oid.oid(), BuiltinType::Tid.oid()].map(build::null);
    let (found, outside) = (RowStore::new(types), Dispatcher { scope: &Scope::default(), ..dispatcher.latest() });
    // The function needs a privilege on the shard itself, and runs no user code.
    server::as_superuser(|| outside.read(&[Task { parameters, ..Task::new(node, sql, Some(&found)) }]))?;
    Ok(found.rows().map(|row| [0, 1].map(|position| row.constant(position, types[position]))).collect())
}
