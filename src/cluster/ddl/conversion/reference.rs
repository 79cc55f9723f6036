//! Reference tables, which are replicated to every node.

use super::remote_table::label;
use super::{dependents, distribute, extension_tables, obstacles, pending_keys, waiting};
use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::recreate::table_ddl::{self, TableDdl};
use crate::cluster::ddl::recreate::{attachments, grantors};
use crate::cluster::ddl::replication::Handover;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::moves::relocation;
use crate::cluster::sequences;
use crate::cluster::transport::Link;
use crate::partitioning::obstacles::ConversionTarget;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel};
use std::rc::Rc;

const TARGET: ConversionTarget = ConversionTarget { table: "a reference table", column: "a column" };

/// Replicates a table to every node. The caller has checked privileges, and holds ACCESS EXCLUSIVE.
pub fn create(table: Oid, nodes: Option<&AllNodes>) {
    distribute::make_logged(table);
    obstacles::check_kind(table, &TARGET);
    let Some(nodes) = nodes else {
        Distribution::Reference.set(table);
        return;
    };
    let handover = Handover::begin(&[table]).or_raise();
    waiting::release(table);
    pending_keys::around(&[table], Some(nodes), false, |table| replicate(table, nodes));
    handover.finish().or_raise();
    dependents::share(&[table])
}

fn replicate(table: Oid, nodes: &AllNodes) {
    obstacles::check(table, 0, &TARGET);
    obstacles::check_foreign_keys(table, 0, &TARGET);
    if nodes.others().any(|link| extension_tables::is_installed_on(link, table)) {
        nodes.others().try_for_each(|link| extension_tables::adopt(link, table)).or_raise();
        Distribution::Reference.set(table);
        table_ddl::compare(nodes, table).or_raise();
        return;
    }
    let sequences = sequences::ddl::export(nodes, &[table]);
    let links: Vec<Rc<Link>> = nodes.others().cloned().collect();
    let ddl = TableDdl::of(table, &table_ddl::clauses(table));
    let name = OpenRel::table(table, LockMode::NoLock).rel().sql_name();
    nodes.run(&ddl.table, SYSTEM).or_raise();
    relocation::send_table(table, &name, &links).or_raise();
    // With the label, writes would go to all nodes.
    let label = label(table, &Distribution::Reference.to_string());
    nodes
        .run(&format!("{}{}{}{label}", ddl.links, ddl.restrictions, attachments::statements(&[table])), SYSTEM)
        .or_raise();
    Distribution::Reference.set(table);
    sequences.iter().for_each(|sequence| sequence.place(nodes));
    grantors::restore_on_others([sequences::ddl::used_by(table), vec![table]].concat());
    table_ddl::compare(nodes, table).or_raise();
}
