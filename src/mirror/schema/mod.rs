//! The definitions of source tables, as `source/definitions.sql` returns them and the catalog stores them.
//!
//! [`diff`] decides what a change means for the rows. [`tables`], [`inheritance`], [`partitions`] and [`types`] run the local DDL.

pub(super) mod diff;
pub(super) mod inheritance;
pub(super) mod partitions;
pub(super) mod tables;
pub(super) mod types;

use super::environment::Environment;
use super::local::{self, join, quote};
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use serde::{Deserialize, Serialize};

/// Unquoted. `Display` is for messages.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Name {
    pub schema: String,
    pub name: String,
}

impl Name {
    pub fn sql(&self) -> String {
        format!("{}.{}", quote(&self.schema), quote(&self.name))
    }

    pub fn local_relation(&self) -> Option<Oid> {
        local::value("to_regclass($1)::bigint", &[self.sql().into()])
    }

    /// IF NOT EXISTS would need the privilege to create it in any case.
    pub fn create_schema(&self) {
        if local::holds("to_regnamespace($1) IS NULL", &[quote(&self.schema).into()]) {
            spi::run(&format!("CREATE SCHEMA {}", quote(&self.schema)));
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub oid: u32,
    pub name: Name,
    /// `relfilenode`. By itself, a change is harmless: it comes from TRUNCATE, which is streamed, or from VACUUM FULL.
    pub file: u32,
    pub fingerprint: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    pub version: Version,
    /// Changes if the publication may have omitted changes of the table.
    pub membership: Option<String>,
    pub owner: Option<String>,
    /// The owner's settings when the definition was read.
    pub environment: Environment,
    pub is_partitioned: bool,
    /// A partition has a definition that its parent lacks, or another object needs it.
    pub needs_partitions: bool,
    /// The OIDs and names of the tables that inherit from it.
    pub children: Vec<(u32, String)>,
    /// The highest column number, including dropped columns.
    pub last_column: i16,
    pub columns: Vec<Column>,
    /// The column numbers that identify a row. If there are none, changes carry the whole old row.
    pub key: Vec<i16>,
    pub primary_key: Vec<i16>,
    pub is_deferrable: bool,
    pub estimated_rows: u64,
    /// The leaves.
    pub partitions: Vec<Partition>,
    /// The table and all its partitions, each after its parent.
    pub tree: Vec<partitions::Member>,
    /// User-defined types, each after those that it contains.
    pub types: Vec<types::Type>,
    /// The user-defined collations of its columns and their types.
    pub collations: Vec<types::Collation>,
    /// Why it cannot be mirrored, with the repairs.
    pub problems: Vec<String>,
}

impl Definition {
    /// The columns whose values are copied. The target computes the others.
    pub fn stored(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.generated.is_none())
    }

    pub fn sql_columns(&self) -> String {
        join(self.stored().map(Column::sql), ", ")
    }

    pub fn column(&self, number: i16) -> Option<&Column> {
        self.columns.iter().find(|column| column.number == number)
    }

    pub fn sql_list(&self, numbers: &[i16]) -> String {
        join(numbers.iter().filter_map(|number| self.column(*number)).map(Column::sql), ", ")
    }

    /// The key's indexes within [`Self::stored`].
    pub fn key_positions(&self) -> Vec<usize> {
        self.key.iter().filter_map(|number| self.stored().position(|column| column.number == *number)).collect()
    }

    /// The column by whose ranges the initial copy proceeds.
    pub fn slice_column(&self) -> Option<&Column> {
        self.column(*self.key.first()?).filter(|column| matches!(&*column.type_name, "smallint" | "integer" | "bigint"))
    }

    /// The table in a FROM clause on the source.
    pub fn sql_source(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.version.name.sql())
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Column {
    pub number: i16,
    pub name: String,
    /// The `xmin` of its row in `pg_attribute`.
    pub version: String,
    pub type_oid: u32,
    pub type_name: String,
    pub collation: Option<String>,
    pub is_required: bool,
    /// `STORED` or `VIRTUAL`.
    pub generated: Option<String>,
    /// The default, or the generation expression.
    pub expression: Option<String>,
    pub expression_oid: u32,
    pub is_published: bool,
    /// Its value in rows that are older than the column.
    pub missing_value: Option<String>,
}

impl Column {
    pub fn sql(&self) -> String {
        quote(&self.name)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Partition {
    pub oid: u32,
    /// Changes when it is attached, truncated or rewritten.
    pub version: String,
    /// Selects its rows on either server. `None` if there is no such expression.
    pub condition: Option<String>,
}
