//! ATTACH PARTITION and INHERIT need equal checks, generation expressions and indexes in both tables. Those of a table that was created
//! from another node's text can have [another form](crate::cluster::ddl::recreate::canonical), so the child takes the parent's first.

use crate::cluster::ddl::recreate::canonical;
use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::sys::attach::loaded;
use crate::pg::catalog::BuiltinType;
use crate::pg::node::parse_tree::{Subcommand, relation};
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{self, AlterTableStmt, Oid};
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::datum::DatumWithOid;
use std::ffi::{CStr, CString};

/// Before an ALTER TABLE of `table`.
pub fn align(statement: Ref<AlterTableStmt>, table: Oid) {
    let link = |command| match command {
        Subcommand::Inherit(parent) => Some((relation(Some(parent))?, table)),
        Subcommand::AttachPartition(attach) => Some((table, relation(field!(attach.name))?)),
        _ => None,
    };
    for (parent, child) in statement.commands().filter_map(|command| link(command.kind())) {
        if Distribution::of(parent).is_some() && Distribution::of(child).is_some() {
            server::forbid_if_read_only(c"ALTER TABLE");
            drop(OpenRel::owned(parent, LockMode::ShareUpdateExclusive));
            drop(OpenRel::owned(child, LockMode::AccessExclusive));
            server::with_portable_settings(|| copy_equivalent(parent, child));
        }
    }
}

fn copy_equivalent(parent: Oid, child: Oid) {
    let read = |row: &spi::Row| {
        let text = |column| row.value::<String>(column);
        let is_equivalent = canonical::text(&text(4)) == canonical::text(&text(5));
        row.get::<Oid>(1).filter(|_| is_equivalent).zip(Some((text(2), text(3))))
    };
    let arguments = [parent.into(), partition::family(child, LockMode::AccessExclusive).into()];
    for (table, (update, tree)) in spi::execute_rows(include_str!("inherited_expressions.sql"), &arguments, read) {
        let [from, to] = [parent, table].map(|table| OpenRel::table(table, LockMode::NoLock));
        let tree = CString::new(tree).unwrap_or_default();
        // SAFETY: the tree is an expression of the parent from the catalog. Mapping fails unless the child has the same columns, and
        // pg_node_tree is stored like text.
        let mapped = unsafe {
            let mapped = loaded::map_partition_varattnos(
                pg_sys::stringToNode(tree.as_ptr()).cast(),
                1,
                to.rel().raw(),
                from.rel().raw(),
            );
            DatumWithOid::new(
                CStr::from_ptr(pg_sys::nodeToString(mapped.cast())).to_string_lossy().into_owned(),
                BuiltinType::NodeTree.oid(),
            )
        };
        to.rel().invalidate();
        server::as_superuser(|| spi::run_with(&update, &[mapped]));
    }
}
