//! The planner statistics of one table, with its indexes and statistics objects.

use crate::pg::catalog::statistic_transfer::{ColumnStatistics, ExtendedStatistics};
use crate::pg::catalog::{self, relations, unsharded};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, owner_code};
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, compat, spi};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Each query returns OIDs with *signatures*. Statistics are stored only under the signature that they were read under, so concurrent DDL cannot mismatch them.
const RELATIONS: &str = "SELECT $1, '' UNION ALL SELECT indexrelid, pg_get_indexdef(indexrelid) FROM pg_index
    JOIN pg_class c ON c.oid = indexrelid WHERE indrelid = $1 AND relkind = 'i'";
/// Only built-in types and collations, whose OIDs have up to four digits, are the same on all nodes.
const OBJECTS: &str = "SELECT oid, concat_ws(' ', version(), pg_get_statisticsobjdef(oid), stxkeys) FROM pg_statistic_ext
    WHERE stxrelid = $1 AND coalesce(stxexprs::text, '') !~* '(type|typeid|collid|colloid) [0-9]{5}'
    AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = $1 AND attnum = ANY (stxkeys) AND greatest(atttypid, attcollation) > 9999)";
/// The order of the pairs below: without and with children.
const INHERITANCE: [bool; 2] = [false, true];

#[derive(Serialize, Deserialize)]
pub struct TableStatistics {
    name: String,
    /// The names and types of the table's columns.
    signature: Vec<String>,
    relations: BTreeMap<String, RelationStatistics>,
    objects: BTreeMap<String, [Option<ExtendedStatistics>; 2]>,
}

#[derive(Serialize, Deserialize)]
struct RelationStatistics {
    pages: i32,
    rows: f32,
    columns: Vec<[Option<ColumnStatistics>; 2]>,
}

impl TableStatistics {
    /// `None` unless this node has the rows and can lock the table at once.
    pub fn read(name: String) -> Option<Self> {
        let table = try_lock(&name, LockMode::AccessShare, unsharded::Rows::Here)?;
        let relation = |(oid, signature)| {
            let class = relations::class(oid)?;
            let read = |(number, _)| INHERITANCE.map(|inherited| ColumnStatistics::read(oid, number, inherited));
            let columns = columns(oid).into_iter().map(read).collect();
            Some((signature, RelationStatistics { pages: class.relpages, rows: class.reltuples, columns }))
        };
        let object =
            |(oid, signature)| (signature, INHERITANCE.map(|inherited| ExtendedStatistics::read(oid, inherited)));
        Some(Self {
            name,
            signature: signature(table),
            relations: list(RELATIONS, table).into_iter().filter_map(relation).collect(),
            objects: list(OBJECTS, table).into_iter().map(object).collect(),
        })
    }

    /// Stores them for this node's empty copy, unless that is locked or has changed.
    pub fn write(&self) {
        let table = try_lock(&self.name, LockMode::ShareUpdateExclusive, unsharded::Rows::Elsewhere);
        let Some(table) = table.filter(|table| signature(*table) == self.signature) else { return };
        let (relations, objects) = (list(RELATIONS, table), list(OBJECTS, table));
        let write = || {
            for (oid, signature) in &relations {
                self.relations.get(signature).into_iter().for_each(|statistics| statistics.write(*oid));
            }
            for (oid, signature) in &objects {
                for (statistics, inherited) in self.objects.get(signature).into_iter().flatten().zip(INHERITANCE) {
                    // SAFETY: the signatures cover the build, the column numbers and the types.
                    unsafe { ExtendedStatistics::write(statistics.as_ref(), *oid, inherited) };
                }
            }
        };
        // A stored value can violate a NOT VALID domain constraint, or name an object that this node lacks.
        if let Err(failure) =
            subtransaction::attempt(|| owner_code::confine_table(table, || server::with_portable_settings(write)))
        {
            pgrx::debug1!("could not store the statistics of {}: {}", self.name, failure.message);
        }
    }
}

impl RelationStatistics {
    fn write(&self, relation: Oid) {
        let Some(open) = OpenRel::try_table(relation, LockMode::AccessShare) else { return };
        compat::set_measured_size(open.rel(), self.pages.cast_unsigned(), self.rows.into());
        for ((number, _), pair) in columns(relation).into_iter().zip(&self.columns) {
            for (statistics, inherited) in pair.iter().zip(INHERITANCE) {
                // SAFETY: the signatures cover the types of the table's columns and the definition of an index.
                unsafe { ColumnStatistics::write(statistics.as_ref(), relation, number, inherited) };
            }
        }
    }
}

fn try_lock(name: &str, mode: LockMode, rows: unsharded::Rows) -> Option<Oid> {
    let table = spi::one("SELECT to_regclass($1)::oid", &[name.into()])?;
    OpenRel::try_table(table, mode).and_then(|_| (unsharded::rows(table) == Some(rows)).then_some(table))
}

/// The number of each column, and its name and type.
fn columns(relation: Oid) -> Vec<(i16, String)> {
    let Some(open) = OpenRel::try_table(relation, LockMode::AccessShare) else { return Vec::new() };
    let live = open.rel().descriptor().live_attributes();
    live.map(|it| (it.attnum, format!("{} {}", open.rel().sql_column(it.attnum), catalog::type_name(it.atttypid))))
        .collect()
}

fn signature(table: Oid) -> Vec<String> {
    columns(table).into_iter().map(|(_, column)| column).collect()
}

fn list(query: &str, table: Oid) -> Vec<(Oid, String)> {
    spi::rows(query, &[table.into()], |row| row.get(1).zip(row.get(2)))
}
