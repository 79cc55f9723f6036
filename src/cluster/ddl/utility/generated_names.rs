//! Names that PostgreSQL generates for indexes and constraints. It avoids those of local tables and shards, which differ between nodes.

use super::maintenance::name_of;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask_rows, run_on};
use crate::cluster::ddl::recreate::{canonical, table_ddl};
use crate::cluster::ddl::{SYSTEM, partitions};
use crate::pg::access::relation::qualified_name;
use crate::pg::error::OrochiError;
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::spi::quote_identifier;
use std::ffi::CString;

/// For each index and constraint of the table named `$1` and of its range or list partitions, newest first: the fields of [`Named`].
const NAMES: &str = "SELECT format('%I.%I %s', n.nspname, t.relname, o.kind), o.name::text, format(o.renaming, n.nspname, t.relname), CASE WHEN o.kind ^@ 'i' THEN o.oid::text END
    FROM pg_catalog.pg_class t JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace, LATERAL (
        SELECT c.oid, 'i' || replace(pg_get_indexdef(c.oid), format(' INDEX %I ', c.relname), ' '), c.relname,
            'ALTER INDEX %I.' FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid WHERE i.indrelid = t.oid
        UNION ALL SELECT oid, contype::text, conname, 'ALTER TABLE %I.%I RENAME CONSTRAINT ' FROM pg_catalog.pg_constraint
            WHERE conrelid = t.oid AND contype IN ('c', 'f', 'n') AND conparentid = 0 AND coninhcount = 0) o (oid, kind, name, renaming)
    WHERE t.oid IN (SELECT objoid FROM pg_catalog.pg_seclabel WHERE provider = 'orochi_cluster'
        AND (objoid = to_regclass($1) OR objoid IN (SELECT relid FROM pg_partition_tree(to_regclass($1))))) ORDER BY o.oid DESC";

struct Named {
    /// Its table and kind, and the definition of an index.
    identity: String,
    name: String,
    /// What precedes the name in the statement that renames it.
    prefix: String,
    index: Option<u32>,
}

impl Named {
    fn list(rows: Vec<Vec<String>>) -> Vec<Self> {
        let read = |[identity, name, prefix, index]: [String; 4]| Self {
            identity: canonical::text(&identity),
            name,
            prefix,
            index: index.parse().ok(),
        };
        rows.into_iter().filter_map(|row| row.try_into().ok()).map(read).collect()
    }

    fn is_in(&self, all: &[Self]) -> bool {
        all.iter().any(|other| other.identity == self.identity && other.name == self.name)
    }

    /// Returns the statement.
    fn rename(&mut self, name: &str) -> String {
        let old = quote_identifier(std::mem::replace(&mut self.name, name.into()));
        format!(
            "{}{old} {} {}",
            self.prefix,
            if self.index.is_some() { "RENAME TO" } else { "TO" },
            quote_identifier(name)
        )
    }
}

/// Renames an index that only this node has so far, if its generated name is taken on another node. Returns the name.
pub fn avoid_other_nodes(index: Oid) -> Result<String, OrochiError> {
    const TAKEN: &str = "SELECT '' WHERE pg_catalog.to_regclass($1) IS NOT NULL";
    let open = OpenRel::index(index, LockMode::AccessShare);
    let (old, schema, nodes) = (open.rel().name(), open.rel().schema(), AllNodes::connect()?);
    drop(open);
    let (mut name, mut number) = (old.clone(), 0);
    loop {
        let qualified = qualified_name(schema, &CString::new(name.as_str()).unwrap_or_default());
        let mut is_taken = name != old && spi::one::<String>(TAKEN, &[qualified.as_str().into()]).is_some();
        for link in nodes.iter().flat_map(AllNodes::others) {
            is_taken |= !ask_rows(link, TAKEN, &[CString::new(qualified.as_str()).ok()])?.is_empty();
        }
        if !is_taken {
            break;
        }
        number += 1;
        let (mut stem, suffix) =
            (old.trim_end_matches(|last: char| last.is_ascii_digit()).to_owned(), number.to_string());
        while stem.len() + suffix.len() >= pg_sys::NAMEDATALEN as usize {
            stem.pop();
        }
        name = stem + &suffix;
    }
    if name != old {
        ddl::execute(&format!(
            "ALTER INDEX {} RENAME TO {}",
            name_of(index).unwrap_or_default(),
            quote_identifier(&name)
        ));
    }
    Ok(name)
}

/// Compares a table after a statement that may have generated names. Where these differ, all nodes take one that is free everywhere.
pub fn align_and_compare(nodes: &AllNodes, table: Oid) -> Result<(), OrochiError> {
    if !partitions::is_parent(table) && table_ddl::difference(nodes, table)?.is_none() {
        return Ok(());
    }
    let name = name_of(table).unwrap_or_default();
    let read = |row: &spi::Row| Some((1..=4).map(|column| row.value(column)).collect());
    let mut own = Named::list(server::with_portable_settings(|| spi::rows(NAMES, &[name.as_str().into()], read)));
    let mut others = Vec::new();
    for link in nodes.others() {
        others.push((
            link,
            Named::list(server::with_portable_settings(|| ask_rows(link, NAMES, &[CString::new(name.as_str()).ok()]))?),
        ));
    }
    let agreed = Vec::from_iter(own.extract_if(.., |object| others.iter().all(|(_, theirs)| object.is_in(theirs))));
    own.retain(|object| others.iter().all(|(_, theirs)| theirs.iter().any(|other| other.identity == object.identity)));
    // One new object may have the name that another needs.
    for (link, theirs) in &mut others {
        theirs.retain(|object| !object.is_in(&agreed) && own.iter().any(|own| own.identity == object.identity));
        for (number, object) in theirs.iter_mut().enumerate() {
            run_on(link, &object.rename(&format!("orochi_renamed_{number}")), SYSTEM)?;
        }
    }
    for object in own {
        let name = object.index.map_or(Ok(object.name), |index| avoid_other_nodes(index.into()))?;
        for (link, theirs) in &mut others {
            if let Some(position) = theirs.iter().position(|other| other.identity == object.identity) {
                run_on(link, &theirs.remove(position).rename(&name), SYSTEM)?;
            }
        }
    }
    table_ddl::compare(nodes, table)
}
