//! Tables of extensions as reference tables. The extension's script creates and fills them on each node, so the copies are adopted.

use super::{distribute, new_tables, reference};
use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, run_on};
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::moves::relocation;
use crate::cluster::sequences;
use crate::cluster::transport::{Link, node_query};
use crate::pg::catalog::{self, Catalog, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::PgSqlErrorCode;
use std::ffi::CString;
use std::rc::Rc;

/// Lookup tables that IMMUTABLE functions read on any node. Other tables, such as the job list of a scheduler, can be meant for one server.
const LOOKUP_TABLES: [(&str, &str); 1] = [("postgis", "spatial_ref_sys")];
/// The tables of the extension `$1`.
const MEMBERS: &str = "SELECT c.oid FROM pg_extension e JOIN pg_depend d ON d.refclassid = e.tableoid AND d.refobjid = e.oid AND d.deptype = 'e'
    JOIN pg_class c ON c.tableoid = d.classid AND c.oid = d.objid WHERE e.extname = $1 AND c.relkind IN ('r', 'p', 'm')";
/// One row if the table belongs to an extension: whether it does so since this transaction began.
const MEMBERSHIP: &str = "SELECT age(xmin) <= 0 FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = to_regclass($1) AND deptype = 'e'";
/// Copies are compared in memory, by a hash of each row.
const MAX_ROWS: usize = 1_000_000;

fn membership(link: &Link, table: Oid) -> Result<Option<bool>, OrochiError> {
    Ok(ask(link, MEMBERSHIP, &[CString::new(relations::sql_name(table)).ok()])?.pop().map(|is_new| is_new == "t"))
}

/// Whether an extension has created the table on that node too.
pub fn is_installed_on(link: &Link, table: Oid) -> bool {
    catalog::is_extension_member(Catalog::Relation.object(table))
        && map::cluster_version() >= Version::V2
        && sequences::ddl::used_by(table).is_empty()
        && membership(link, table).or_raise().is_some()
}

/// Makes a node's copy a replica of this node's. Fails if that would lose a row that is older than the transaction.
pub fn adopt(link: &Rc<Link>, table: Oid) -> Result<(), OrochiError> {
    replicate(link, table, membership(link, table)? == Some(true))
}

fn replicate(link: &Rc<Link>, table: Oid, may_overwrite: bool) -> Result<(), OrochiError> {
    let name = relations::sql_name(table);
    let hashes = format!("SELECT md5(ROW(t.*)::text) FROM ONLY {name} t LIMIT {MAX_ROWS}");
    run_on(link, &format!("LOCK TABLE {name}"), SYSTEM)?;
    // No policy may hide a row.
    let read = || Ok::<_, OrochiError>((node_query::run_here(&hashes, &[]), ask(link, &hashes, &[])?));
    let (mut own, mut theirs) = server::as_superuser(|| relocation::with_exact_text(read))?;
    own.sort_unstable();
    theirs.sort_unstable();
    let is_incomplete = theirs.len() == MAX_ROWS;
    if !may_overwrite && (is_incomplete || theirs.iter().any(|row| own.binary_search(row).is_err())) {
        let problem = if is_incomplete { "too many rows to compare" } else { "rows that this node lacks" };
        return Err(OrochiError::OperationFailed {
            what: format!("cannot replace the rows of table {name} on node {}", link.node().id),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("That node has {problem}."),
            hint: Some("Copy those rows to this node, or delete them there."),
        });
    }
    if own != theirs || is_incomplete {
        owner_code::confine_table(table, || {
            run_on(link, &format!("TRUNCATE ONLY {name}"), SYSTEM)?;
            relocation::send_table(table, &name, std::slice::from_ref(link))
        })?;
    }
    run_on(link, &format!("SECURITY LABEL FOR orochi_cluster ON TABLE {name} IS '{}'", Distribution::Reference), SYSTEM)
}

/// After CREATE EXTENSION on all nodes, if new tables are meant for the whole cluster.
pub fn share_lookup_tables(nodes: &AllNodes) {
    if !new_tables::is_single_shard_set() || map::cluster_version() < Version::V2 {
        return;
    }
    server::with_system_names(|| {
        for (extension, name) in LOOKUP_TABLES {
            for table in spi::column::<Oid>(&format!("{MEMBERS} AND c.relname = $2"), &[extension.into(), name.into()])
            {
                if OpenRel::table(table, LockMode::AccessShare).rel().is_new_in_transaction()
                    && Distribution::of(table).is_none()
                    && server::owns(table)
                {
                    distribute::lock_local(table);
                    reference::create(table, Some(nodes));
                }
            }
        }
    });
}

/// Every node runs an update script, so the extension's reference tables are local until [`after_update`]. Returns them.
pub fn before_update(extension: &str, nodes: &AllNodes) -> Result<Vec<Oid>, OrochiError> {
    let mut tables = server::with_system_names(|| spi::column::<Oid>(MEMBERS, &[extension.into()]));
    tables.retain(|table| Distribution::of(*table).is_some());
    for &table in &tables {
        let name = relations::sql_name(table);
        if Distribution::of(table) != Some(Distribution::Reference) {
            return Err(OrochiError::OperationFailed {
                what: format!("cannot update extension \"{extension}\" on all nodes"),
                sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
                detail: format!("Its table {name} is a distributed table."),
                hint: Some("Update it on each node with orochi.enable_ddl_propagation off."),
            });
        }
        drop(OpenRel::owned(table, LockMode::AccessExclusive));
        nodes.run(&format!("LOCK TABLE {name}; SECURITY LABEL FOR orochi_cluster ON TABLE {name} IS NULL"), SYSTEM)?;
        definition::set_label(table, None);
    }
    Ok(tables)
}

/// If the script has computed different rows on the nodes, this node's are kept.
pub fn after_update(tables: &[Oid], nodes: &AllNodes) -> Result<(), OrochiError> {
    for &table in tables.iter().filter(|table| relations::class(**table).is_some()) {
        server::with_system_names(|| nodes.others().try_for_each(|link| replicate(link, table, true)))?;
        Distribution::Reference.set(table);
        table_ddl::compare(nodes, table)?;
    }
    Ok(())
}
