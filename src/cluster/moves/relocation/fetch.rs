//! Copies a table's rows from another node.

use super::{Loader, column_list, with_exact_text};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport;
use crate::pg::catalog::relations;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server};

/// Appends the rows that a reference or unsharded table has on `source` to this node's copy, which must be locked.
pub fn fetch_table(source: NodeId, table: Oid) -> Result<(), OrochiError> {
    fetch_rows(source, &relations::sql_name(table), table)
}

/// The same for the rows of the relation `name` on `source`, such as a shard.
pub fn fetch_rows(source: NodeId, name: &str, table: Oid) -> Result<(), OrochiError> {
    with_exact_text(|| {
        let columns = column_list(OpenRel::table(table, LockMode::NoLock).rel(), "");
        let owner = OpenRel::table(table, LockMode::NoLock).rel().owner();
        let (link, mut loader) = (transport::to(source)?, Loader::begin(table));
        let reply = link.query(&format!("SELECT {columns} FROM ONLY {name}"), &[])?;
        while let Some(answer) = reply.next()? {
            for row in 0..answer.rows() {
                // Input functions evaluate the checks of domains.
                server::as_user(owner, || {
                    loader.push_text((0..answer.columns()).map(|column| answer.value(row, column)))
                })?;
            }
        }
        loader.finish();
        Ok(())
    })
}
