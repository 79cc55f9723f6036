//! Reads and writes the tables that describe mirrors. Everything here needs a transaction.

use super::local;
use super::schema::{Definition, Name};
use super::source::{LastCommit, Lsn};
use crate::cluster::session::hosted;
use crate::pg::catalog::relation_exists;
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::pg_sys::Oid;
use crate::pg::{server, spi};
use pgrx::datum::{DatumWithOid, JsonB};
use pgrx::spi::quote_literal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// False before ALTER EXTENSION UPDATE.
pub fn is_installed() -> bool {
    relation_exists(Some("orochi_internal"), "mirror") && server::database::has_extension(crate::workers::EXTENSION)
}

/// [`spi::execute`] as a superuser.
pub fn execute(statement: &str, arguments: &[DatumWithOid]) -> usize {
    server::as_superuser(|| spi::execute(statement, arguments))
}

/// [`local::query`] as a superuser. Views show only this node's mirrors.
pub fn query<T: DeserializeOwned>(query: &str, arguments: &[DatumWithOid]) -> Vec<T> {
    server::as_superuser(|| hosted::locally(|| local::query(query, arguments)))
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Running,
    Paused,
    /// Its slot cannot continue the copy.
    Failed,
    #[serde(rename = "cut over")]
    CutOver,
}

/// A row of `orochi_internal.mirror`, which explains the fields.
#[derive(Deserialize)]
pub struct Mirror {
    pub mirror_id: i32,
    pub name: String,
    pub owner: Oid,
    pub connection: String,
    pub schemas: Vec<String>,
    pub excluded_schemas: Vec<String>,
    pub target_schema: Option<String>,
    pub table_type: String,
    pub slot: String,
    pub publication: Option<String>,
    pub owns_slot: bool,
    pub state: State,
    pub source_system: Option<String>,
    pub timeline: Option<u32>,
    pub applied_lsn: Option<Lsn>,
    pub last_commit: Option<LastCommit>,
    pub source_started: Option<String>,
    pub is_restored: bool,
    pub pid: Option<i32>,
    pub error: Option<Report>,
    pub ignored_definitions: Option<Vec<String>>,
}

impl Mirror {
    /// `clause` follows WHERE.
    pub fn read(clause: &str, argument: DatumWithOid) -> Option<Self> {
        let row = "(to_jsonb(m) - 'shared_definitions' || jsonb_build_object('owner', owner::bigint))::json";
        query(&format!("SELECT {row} FROM orochi_internal.mirror m WHERE {clause}"), &[argument]).pop()
    }

    /// The current user must have its owner's privileges.
    pub fn find(name: &str) -> Self {
        Self::owned(name, "name = $1")
    }

    /// Also locks it against other changes, and against the start of a worker.
    pub fn lock(name: &str) -> Self {
        Self::find(name);
        server::begin_writing();
        Self::owned(name, "name = $1 FOR NO KEY UPDATE")
    }

    fn owned(name: &str, clause: &str) -> Self {
        let Some(mirror) = Self::read(clause, name.into()) else {
            let what = format!("mirror \"{name}\" does not exist");
            OrochiError::NoSuchObject { what, hint: "orochi.mirrors lists all mirrors." }.raise()
        };
        if !server::has_privileges_of(mirror.owner) {
            OrochiError::Forbidden { what: format!("must be owner of mirror \"{name}\"") }.raise();
        }
        mirror
    }

    /// Changes the stored row, not this value.
    pub fn update(&self, assignments: &str, arguments: &[DatumWithOid]) {
        let id = self.mirror_id;
        execute(&format!("UPDATE orochi_internal.mirror SET {assignments} WHERE mirror_id = {id}"), arguments);
    }

    pub fn publication(&self) -> &str {
        self.publication.as_ref().unwrap_or(&self.slot)
    }

    /// Whether a wildcard includes a schema. `None` stands for the objects that have no schema.
    pub fn covers(&self, schema: Option<&str>) -> bool {
        let is_named = |it: &String| Some(it.as_str()) == schema;
        self.schemas.iter().any(|it| it == "*" || is_named(it)) && !self.excluded_schemas.iter().any(is_named)
    }

    /// Whether `ignore_mirror_definitions` covers a key.
    pub fn ignores(&self, key: &str) -> bool {
        let patterns = self.ignored_definitions.clone();
        patterns.is_some_and(|patterns| local::holds("$1 LIKE ANY ($2)", &[key.into(), patterns.into()]))
    }

    /// The statement that adds a key to the ignored ones.
    pub fn sql_ignore(&self, key: &str) -> String {
        let pattern = key.replace('\\', "\\\\").replace('%', "\\%").replace('_', "\\_");
        format!("SELECT orochi.ignore_mirror_definition({}, {})", quote_literal(&self.name), quote_literal(pattern))
    }

    /// Where the copy of a source table or sequence belongs.
    pub fn local_name(&self, source: &Name) -> Name {
        Name { schema: self.target_schema.as_ref().unwrap_or(&source.schema).clone(), name: source.name.clone() }
    }

    pub fn tables(&self) -> Vec<Table> {
        let rows = "SELECT (to_jsonb(t) || jsonb_build_object('target', target::bigint))::json
            FROM orochi_internal.mirror_table t WHERE mirror_id = $1 ORDER BY table_id";
        query(rows, &[self.mirror_id.into()])
    }

    /// Stores a table that has no target yet.
    pub fn add_table(&self, source: &Name, source_oid: u32, state: TableState) -> Table {
        let insert = "INSERT INTO orochi_internal.mirror_table AS t (mirror_id, table_id, source, source_oid, state)
            SELECT $1, coalesce(max(table_id), 0) + 1, $2, $3, $4 #>> '{}' FROM orochi_internal.mirror_table WHERE mirror_id = $1 RETURNING to_json(t)";
        server::begin_writing();
        let (source, state) = (JsonB(json!(source)), JsonB(json!(state)));
        query(insert, &[self.mirror_id.into(), source.into(), i64::from(source_oid).into(), state.into()]).remove(0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TableState {
    /// The copy is incomplete or suspended, and reads are refused.
    Copying,
    Ready,
    /// Readable, and to be replaced in the next transaction.
    Resyncing,
    /// A new source table that cannot be mirrored.
    Skipped,
    /// The source table is gone. The target keeps its rows.
    Dropped,
    Excluded,
}

/// A row of `orochi_internal.mirror_table`, which explains the fields.
#[derive(Clone, Serialize, Deserialize)]
pub struct Table {
    pub mirror_id: i32,
    pub table_id: i32,
    pub source: Name,
    pub source_oid: u32,
    pub target: Option<Oid>,
    pub state: TableState,
    pub fingerprint: Option<String>,
    pub definition: Definition,
    pub copied_through: Option<i64>,
    pub rows_copied: u64,
    pub problem: Option<String>,
}

impl Table {
    pub fn is_mirrored(&self) -> bool {
        matches!(self.state, TableState::Copying | TableState::Ready | TableState::Resyncing)
    }

    /// Whether it has rows that must follow the source's changes.
    pub fn is_streamed(&self) -> bool {
        self.state == TableState::Ready || self.state == TableState::Copying && self.copied_through.is_some()
    }

    pub fn is_incomplete(&self) -> bool {
        self.is_mirrored() && self.state != TableState::Ready
    }

    /// Makes the next synchronization replace all rows.
    pub fn invalidate(&mut self) {
        (self.copied_through, self.rows_copied, self.problem) = (None, 0, None);
        if self.state != TableState::Copying {
            self.state = TableState::Resyncing;
        }
    }

    pub fn save(&self) {
        let columns =
            "source, source_oid, target, state, fingerprint, definition, copied_through, rows_copied, problem";
        let values = format!("SELECT {columns} FROM jsonb_populate_record(NULL::orochi_internal.mirror_table, $1)");
        self.update(&format!("({columns}) = ({values})"), &[JsonB(json!(self)).into()]);
    }

    pub fn update(&self, assignments: &str, arguments: &[DatumWithOid]) {
        execute(&format!("UPDATE orochi_internal.mirror_table SET {assignments} {}", self.condition()), arguments);
    }

    pub fn delete(&self) {
        execute(&format!("DELETE FROM orochi_internal.mirror_table {}", self.condition()), &[]);
    }

    fn condition(&self) -> String {
        format!("WHERE mirror_id = {} AND table_id = {}", self.mirror_id, self.table_id)
    }
}
