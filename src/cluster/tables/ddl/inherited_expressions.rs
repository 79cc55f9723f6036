//! ATTACH PARTITION and INHERIT need equal checks, generation expressions and indexes in both tables. Those of a table that was created
//! from another node's text can have [another form](crate::cluster::tables::recreate::canonical), so the child takes the parent's first.

use crate::cluster::definition::Distribution;
use crate::cluster::tables::recreate::canonical;
use crate::pg::error::done;
use crate::pg::node::parse_tree::relation;
use crate::pg::node::{Ref, child, field, items};
use crate::pg::partition::{self, attach::loaded};
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableStmt, AlterTableType, Oid};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::datum::DatumWithOid;
use pgrx::{Spi, spi};
use std::ffi::{CStr, CString};

/// Before an ALTER TABLE of `table`.
pub fn align(statement: Ref<AlterTableStmt>, table: Oid) {
    let link = |command: Ref<AlterTableCmd>| match command.subtype {
        AlterTableType::AT_AddInherit => Some((relation(child!(command.def)?.cast())?, table)),
        AlterTableType::AT_AttachPartition => {
            let attach = child!(command.def)?.cast::<pg_sys::PartitionCmd>()?;
            Some((table, relation(field!(attach.name))?))
        }
        _ => None,
    };
    for (parent, child) in items!(statement.cmds, AlterTableCmd).filter_map(link) {
        if Distribution::of(parent).is_some() && Distribution::of(child).is_some() {
            server::forbid_if_read_only(c"ALTER TABLE");
            drop(OpenRel::owned(parent, LockMode::ShareUpdateExclusive));
            drop(OpenRel::owned(child, LockMode::AccessExclusive));
            done(server::with_portable_settings(|| copy_equivalent(parent, child)));
        }
    }
}

fn copy_equivalent(parent: Oid, child: Oid) -> Result<(), spi::Error> {
    let read = |row: spi::SpiHeapTupleData| {
        let text = |column| row.get::<String>(column).map(Option::unwrap_or_default);
        let is_equivalent = canonical::text(&text(4)?) == canonical::text(&text(5)?);
        Ok(row.get::<Oid>(1)?.filter(|_| is_equivalent).zip(Some((text(2)?, text(3)?))))
    };
    let arguments = [parent.into(), partition::family(child, LockMode::AccessExclusive).into()];
    let found: Result<Vec<_>, spi::Error> = Spi::connect_mut(|client| {
        client.update(include_str!("inherited_expressions.sql"), None, &arguments)?.map(read).collect()
    });
    for (table, (update, tree)) in found?.into_iter().flatten() {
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
                pg_sys::PG_NODE_TREEOID,
            )
        };
        to.rel().invalidate();
        server::as_superuser(|| Spi::run_with_args(&update, &[mapped]))?;
    }
    Ok(())
}
