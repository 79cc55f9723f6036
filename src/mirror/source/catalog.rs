//! Reads the source's system catalogs.

use super::Source;
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::environment::Environments;
use crate::mirror::schema::{Definition, Name, Version};
use serde::Serialize;
use serde_json::json;

/// The source tables that meet any of the conditions, without partitions.
#[derive(Serialize)]
pub struct Selection<'a> {
    pub oids: Vec<u32>,
    pub names: Vec<&'a Name>,
    /// `*` stands for all.
    pub schemas: &'a [String],
    pub excluded_schemas: &'a [String],
    pub publication: &'a str,
    pub is_own_publication: bool,
}

impl<'a> Selection<'a> {
    pub fn none(mirror: &'a Mirror) -> Self {
        let (publication, is_own_publication) = (mirror.publication(), mirror.publication.is_none());
        Self {
            oids: Vec::new(),
            names: Vec::new(),
            schemas: &[],
            excluded_schemas: &[],
            publication,
            is_own_publication,
        }
    }

    /// All that concern a mirror, also after a rename or a replacement.
    pub fn all(mirror: &'a Mirror, tables: &'a [Table]) -> Self {
        let (oids, names) = tables.iter().map(|table| (table.source_oid, &table.source)).unzip();
        Self { oids, names, schemas: &mirror.schemas, excluded_schemas: &mirror.excluded_schemas, ..Self::none(mirror) }
    }

    /// Takes no locks, and is cheap enough to precede every commit.
    pub fn versions(&self, source: &Source) -> Vec<Version> {
        source.query(concat!(include_str!("versions.sql"), "SELECT version FROM versions"), &[&json!(self).to_string()])
    }

    pub fn definitions(&self, source: &Source) -> Vec<Definition> {
        let query = concat!(include_str!("versions.sql"), include_str!("definitions.sql"));
        let mut definitions: Vec<Definition> = source.query_catalog(query, &[&json!(self).to_string()]);
        let environments = Environments::read(source);
        for definition in &mut definitions {
            definition.environment = environments.of(definition.owner.as_deref());
        }
        definitions
    }

    /// Like [`Self::definitions`], but an exclusive lock on an unchanged table does not make it wait.
    pub fn definitions_since(&self, source: &Source, tables: &[Table]) -> Vec<Definition> {
        let locked = "SELECT to_json(coalesce(pg_partition_root(relation)::oid, relation)::bigint) FROM pg_locks JOIN pg_database d ON d.oid = database
            WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' AND datname = current_database()";
        let locked: Vec<u32> = source.query(locked, &[]);
        if locked.is_empty() {
            return self.definitions(source);
        }
        let (mut known, mut oids) = (Vec::new(), Vec::new());
        for version in self.versions(source) {
            match tables.iter().find(|it| locked.contains(&version.oid) && it.definition.version == version) {
                Some(table) => known.push(table.definition.clone()),
                None => oids.push(version.oid),
            }
        }
        known.extend(Self { oids, names: Vec::new(), schemas: &[], ..*self }.definitions(source));
        known
    }
}

/// Whether a table has been neither altered nor rewritten since its definition was read.
pub fn is_unchanged(source: &Source, mirror: &Mirror, table: &Table) -> bool {
    let selection = Selection { oids: vec![table.source_oid], ..Selection::none(mirror) };
    selection.versions(source).first() == Some(&table.definition.version)
}
