//! Creates, renames and drops the partitions of a target that is partitioned like its source.

use super::{Definition, Name, tables};
use crate::mirror::catalog::Mirror;
use crate::mirror::local::{self, join, quote};
use crate::pg::catalog::relations::sql_name;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A member of a partition tree.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub oid: u32,
    name: Name,
    parent: Option<u32>,
    bound: Option<String>,
    /// What follows PARTITION BY.
    key: Option<String>,
    /// The name of each NOT NULL constraint that the root has too, by column. An inherited one cannot be renamed later.
    #[serde(default)]
    not_null: BTreeMap<String, String>,
}

impl Member {
    pub(super) fn sql_not_null(&self, column: &str) -> Option<String> {
        self.not_null.get(column).map(|name| format!("CONSTRAINT {} NOT NULL", quote(name)))
    }

    /// The end of its CREATE TABLE.
    pub(super) fn sql_storage(&self, is_columnar: bool) -> String {
        match &self.key {
            Some(key) => format!(" PARTITION BY {key}"),
            None if is_columnar => tables::COLUMNAR.into(),
            None => String::new(),
        }
    }

    /// Creates it below `root`, where its parent must exist. Returns its local name.
    fn create(&self, mirror: &Mirror, root: &str, definition: &Definition, is_columnar: bool) -> Name {
        let parent = definition.tree.iter().skip(1).find(|it| Some(it.oid) == self.parent);
        let parent = parent.map_or(root.into(), |it| mirror.local_name(&it.name).sql());
        let constraint = |column: &String| Some(format!("{} {}", quote(column), self.sql_not_null(column)?));
        let constraints = join(self.not_null.keys().filter_map(constraint), ", ");
        let constraints = if constraints.is_empty() { constraints } else { format!("({constraints})") };
        let (name, bound) = (mirror.local_name(&self.name), self.bound.as_deref().unwrap_or_default());
        name.create_schema();
        let storage = self.sql_storage(is_columnar);
        spi::run(&format!("CREATE TABLE {} PARTITION OF {parent} {constraints} {bound}{storage}", name.sql()));
        name
    }
}

/// Gives a new target columnar partitions like those of its source. Returns their names.
pub(super) fn create_all(mirror: &Mirror, target: &Name, definition: &Definition) -> Vec<Name> {
    definition.tree.iter().skip(1).map(|member| member.create(mirror, &target.sql(), definition, true)).collect()
}

/// Whether table `$1` has leaf partitions, and all are columnar.
const IS_COLUMNAR: &str = "SELECT bool_and(amname = 'columnar') FROM pg_partition_tree($1) t JOIN pg_class c ON c.oid = t.relid JOIN pg_am a ON a.oid = relam WHERE isleaf";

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
    let is_columnar = local::holds(IS_COLUMNAR, &[target.into()]);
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
        let partition = member.create(mirror, &sql_name(target), new, is_columnar);
        spi::run(&format!("ALTER TABLE {} OWNER TO {owner}", partition.sql()));
    }
}
