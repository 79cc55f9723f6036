//! Creates, renames and drops the partitions of a target that is partitioned like its source, as after restoring its schema.

use super::{Definition, Name, tables};
use crate::mirror::catalog::Mirror;
use crate::mirror::local;
use crate::pg::catalog::relations::sql_name;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use serde::{Deserialize, Serialize};

/// A member of a partition tree.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub oid: u32,
    name: Name,
    parent: Option<u32>,
    bound: Option<String>,
    /// What follows PARTITION BY.
    key: Option<String>,
}

/// The names and bounds of the partitions of table `$1`, if it is partitioned by `$2`, and not by Orochi.
const LAYOUT: &str = "SELECT ARRAY(SELECT json_build_array(json_build_object('schema', nspname, 'name', relname), pg_get_expr(relpartbound, c.oid))
        FROM pg_partition_tree($1) t JOIN pg_class c ON c.oid = t.relid JOIN pg_namespace n ON n.oid = relnamespace WHERE level > 0 ORDER BY level DESC)
    WHERE pg_get_partkeydef($1) = $2 AND NOT EXISTS (SELECT FROM pg_seclabel WHERE objoid = $1 AND provider = 'orochi_hypertable')";

/// `clear` deletes the rows that will be copied again, which a default partition must not have when another takes their range.
pub fn follow(mirror: &Mirror, target: Oid, old: &Definition, new: &Definition, clear: impl FnOnce()) {
    let Some((root, wanted)) = new.tree.split_first().filter(|_| new.is_partitioned) else { return };
    let Some(present) = local::value::<Vec<(Name, String)>>(LAYOUT, &[target.into(), root.key.as_deref().into()])
    else {
        return;
    };
    let name = |member: &Member| mirror.local_name(&member.name);
    let origin = |(own, bound): &(Name, String)| {
        old.tree.iter().chain(wanted).find(|it| name(it) == *own && it.bound.as_ref() == Some(bound))
    };
    // The user maintains any other layout.
    let Some(present) = present.iter().map(origin).collect::<Option<Vec<_>>>() else { return };
    if present.len() == wanted.len() && wanted.iter().all(|it| present.contains(&it)) {
        return;
    }
    clear();
    let is_same =
        |one: &Member, other: &Member| (one.oid, one.parent, &one.bound) == (other.oid, other.parent, &other.bound);
    for before in &present {
        match wanted.iter().find(|after| is_same(before, after)).zip(name(before).local_relation()) {
            Some((after, partition)) => tables::rename(partition, &name(before), &name(after)),
            None => spi::run(&format!("DROP TABLE {}", name(before).sql())),
        }
    }
    let owner: String =
        local::value("SELECT relowner::regrole FROM pg_class WHERE oid = $1", &[target.into()]).unwrap_or_default();
    for member in wanted
        .iter()
        .filter(|after| name(after).local_relation().is_none() || !present.iter().any(|before| is_same(before, after)))
    {
        let parent = wanted
            .iter()
            .find(|it| Some(it.oid) == member.parent)
            .map_or_else(|| sql_name(target), |it| name(it).sql());
        let key = member.key.as_ref().map_or(String::new(), |key| format!(" PARTITION BY {key}"));
        let (table, bound) = (name(member).sql(), member.bound.as_deref().unwrap_or_default());
        name(member).create_schema();
        spi::run(&format!(
            "CREATE TABLE {table} PARTITION OF {parent} {bound}{key}; ALTER TABLE {table} OWNER TO {owner}"
        ));
    }
}
