//! Which of the source's objects belong to a mirror, and under which local names.

use super::inventory::{Inventory, Kind, Object, closure};
use super::text;
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::local;
use pgrx::spi::quote_identifier;
use std::collections::{BTreeSet, HashMap};

/// Gives the source's objects the names that `target_schema` and renamed targets imply. Also returns the original name of each relation.
pub fn localize(
    mirror: &Mirror,
    tables: &[Table],
    mut objects: Vec<Object>,
    ours: &Inventory,
) -> (Inventory, HashMap<String, String>) {
    let theirs = Inventory::new(objects.clone());
    let targets: HashMap<_, _> =
        tables.iter().filter_map(|it| Some((it.source_oid, ours.table(it.target?.to_u32())?))).collect();
    let local_name = |object: &Object| {
        let whole = theirs.whole(object);
        let schema = match whole.table.and_then(|oid| targets.get(&oid)).filter(|_| !whole.is_partition) {
            Some(target) if object.kind == Kind::Table => return target.relation.clone(),
            Some(target) => target.schema.as_ref()?,
            None => mirror.target_schema.as_ref().filter(|_| whole.kind != Kind::Table || whole.is_partition)?,
        };
        let name = object.relation.as_ref()?.strip_prefix(&(quote_identifier(whole.schema.as_ref()?) + "."))?;
        Some(format!("{}.{name}", quote_identifier(schema)))
    };
    let names = theirs.all().filter_map(|it| Some((it.relation.clone()?, local_name(it)?)));
    let names: HashMap<_, _> = names.filter(|(old, new)| old != new).collect();
    if names.is_empty() {
        return (theirs, names);
    }
    // If the source is this database, it also has the targets.
    let new_names =
        BTreeSet::from_iter(names.values().filter(|name| !names.contains_key(*name) || mirror.target_schema.is_some()));
    let is_displaced = |it: &Object| it.relation.as_ref().is_some_and(|name| new_names.contains(name));
    objects.retain(|it| !theirs.get(&it.key).is_some_and(|it| is_displaced(theirs.whole(it))));
    for object in objects.iter_mut().filter(|it| it.kind != Kind::Function) {
        // Function bodies are strings, so they keep the source's names.
        object.is_manual |= object.kind == Kind::Trigger && text::rename(&object.key, &names) != object.key;
        let Object { key, definition, target, relation, create, alter, drop, .. } = object;
        for sql in [target, relation, create, alter, drop].into_iter().flatten().chain([key, definition]) {
            *sql = text::rename(sql, &names);
        }
    }
    (Inventory::new(objects), names.into_iter().map(|(old, new)| (new, old)).collect())
}

/// The keys that match `ignore_mirror_definitions`, with the parts of those objects.
pub fn ignored(mirror: &Mirror, sides: [&Inventory; 2]) -> BTreeSet<String> {
    let Some(patterns) = mirror.ignored_definitions.clone() else { return BTreeSet::new() };
    let keys = Vec::from_iter(sides.iter().flat_map(|side| side.objects.keys().cloned()));
    let found: Vec<String> =
        local::query("SELECT to_json(k) FROM unnest($1) k WHERE k LIKE ANY ($2)", &[keys.into(), patterns.into()]);
    // The key of a table stands for its columns.
    let with_parts = sides.into_iter().flat_map(|side| {
        closure(found.iter().filter_map(|key| side.get(key)), |it| {
            if it.kind == Kind::Table { Vec::new() } else { side.parts(it) }
        })
    });
    with_parts.map(|it| it.key.clone()).collect()
}

#[derive(Default)]
pub struct Scope {
    pub keys: BTreeSet<String>,
    /// Objects that need a table that is not mirrored.
    pub left_out: Vec<String>,
}

impl Scope {
    /// The mirrored tables, the objects in schemas under a wildcard, and all that these need.
    pub fn new(mirror: &Mirror, tables: &[Table], theirs: &Inventory, ours: &Inventory) -> Self {
        let known: HashMap<_, _> = tables.iter().map(|it| (it.source_oid, it.is_mirrored())).collect();
        let is_chosen = |whole: &Object| match whole.table.and_then(|oid| known.get(&oid)) {
            Some(is_mirrored) => *is_mirrored,
            None if whole.schema.as_deref() == Some("repack") => false,
            None => {
                mirror.covers(whole.schema.as_deref()) && (mirror.target_schema.is_none() || whole.relation.is_some())
            }
        };
        let is_foreign = |it: &&Object| it.kind == Kind::Table && !is_chosen(it);
        let unusable = theirs.all().filter(is_foreign).flat_map(|table| {
            let is_unusable = |it: &&Object| {
                !ours.has(&table.key) || it.kind == Kind::ForeignKey || theirs.whole(it).key == table.key
            };
            theirs.dependents(table).into_iter().filter(|it| it.kind != Kind::Table).filter(is_unusable)
        });
        let unusable = BTreeSet::from_iter(theirs.with_dependents(unusable).into_iter().map(|it| &it.key));
        // A partition that has no local table is storage, unless it has rules of its own.
        let is_storage = |it: &Object| {
            let whole = theirs.whole(it);
            let is_rule = matches!(
                it.kind,
                Kind::PrimaryKey | Kind::UniqueIndex | Kind::ForeignKey | Kind::Trigger | Kind::Constraint
            );
            whole.is_partition && !ours.has(&whole.key) && !is_rule
        };
        let is_usable = |it: &&Object| !unusable.contains(&it.key) && !is_foreign(it) && !is_storage(it);
        let chosen = || theirs.all().filter(|it| is_chosen(theirs.whole(it)));
        let found = closure(chosen().filter(is_usable), |object| {
            // A schema that is only needed keeps its local owner and privileges.
            let parts = if object.kind == Kind::Schema { Vec::new() } else { theirs.parts(object) };
            let is_relocated =
                |it: &Object| it.kind == Kind::Schema && object.relation.is_some() && mirror.target_schema.is_some();
            theirs.needs(object).into_iter().filter(|it| !is_relocated(it)).chain(parts).filter(is_usable).collect()
        });
        let left_out = chosen().filter(|it| unusable.contains(&it.key) && !it.kind.is_attribute());
        Self {
            keys: found.into_iter().map(|it| it.key.clone()).collect(),
            left_out: left_out.map(|it| it.key.clone()).collect(),
        }
    }
}
