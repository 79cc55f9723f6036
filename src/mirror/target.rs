//! A local table while the worker reads or writes it.

use super::catalog::Table;
use super::environment::Work;
use super::schema::{Definition, tables};
use super::{errors, local, suspension};
use crate::cluster::failover::fence;
use crate::cluster::metadata::removal;
use crate::columnar::write::write_buffer;
use crate::hypertable::horizon::Horizon;
use crate::pg::catalog::relations;
use crate::pg::copy::{self, Statement};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server, spi};
use crate::{cluster, columnar, hypertable};

pub struct Target {
    pub oid: Oid,
    pub name: String,
    /// The table in a FROM clause.
    pub sql: String,
    pub horizon: Option<Horizon>,
}

impl Target {
    /// Runs `body` as the table's owner, whose indexes and triggers thus gain no privileges. The current user needs the owner's.
    pub fn write<R>(table: &Table, body: impl FnOnce(&Self) -> R) -> R {
        suspension::with_limited_wait(table, || Self::open(table, body))
    }

    fn open<R>(table: &Table, body: impl FnOnce(&Self) -> R) -> R {
        let _scratch = ScratchContext::enter();
        let oid = Self::require(table);
        server::begin_writing();
        removal::check_table(oid).or_raise();
        // The table must be closed again for DDL, and for the cutover of a shard move.
        let open = OpenRel::owned(oid, LockMode::AccessShare);
        let (name, owner, horizon) = (open.rel().sql_name(), open.rel().owner(), Horizon::of(open.rel()));
        let sql = format!("{}{name}", if open.rel().is_partitioned() { "" } else { "ONLY " });
        drop(open);
        server::as_user(owner, || body(&Self { oid, name, sql, horizon }))
    }

    /// `None` if a cascading drop has removed it.
    pub fn find(table: &Table) -> Option<Oid> {
        table.target.filter(|target| relations::class(*target).is_some())
    }

    pub fn require(table: &Table) -> Oid {
        Self::find(table).unwrap_or_else(|| {
            let hint = "Call orochi.remove_mirror_tables(), and then orochi.add_mirror_tables() to copy it again.";
            let error =
                errors::not_ready(format!("cannot mirror table {}", table.source), "Its target was dropped.", hint);
            suspension::blame(table, || error.raise())
        })
    }

    pub fn require_columns(&self, definition: &Definition) {
        let mismatches = tables::mismatches(self.oid, definition);
        if !mismatches.is_empty() {
            let hint = "Turn orochi.protect_mirrors off, alter the table, and call orochi.resync_mirror().";
            errors::not_ready(format!("table {} does not match its source", self.name), mismatches.join(" "), hint)
                .raise();
        }
    }

    /// Selects the rows that retention has not dropped, on either server.
    pub fn retained(&self) -> String {
        self.horizon
            .as_ref()
            .map_or("true".into(), |horizon| format!("{} >= {}", local::quote(&horizon.column), horizon.literal()))
    }

    /// Also replaces TRUNCATE, which would block readers, and show older snapshots an empty table.
    pub fn delete(&self, definition: &Definition, condition: &str) {
        let statement = format!("DELETE FROM {} WHERE {condition}", self.sql);
        definition.environment.apply(Work::Lookup, || spi::run(&statement));
    }

    /// Inserts the lines that `read` appends until it returns false, through the same paths as a user's COPY. Returns their number.
    pub fn copy(&self, definition: &Definition, read: impl FnMut(&mut Vec<u8>) -> bool) -> u64 {
        fence::check().or_raise();
        let execute = |statement: &Statement| {
            let distribute = || cluster::executor::write::copy::fill(statement, hypertable::copy::router).or_raise();
            let rows = (!cluster::executor::write::is_standalone()).then(distribute).flatten();
            let rows = rows
                .or_else(|| hypertable::copy::execute(statement))
                .or_else(|| columnar::copy::is_wanted().then(|| columnar::copy::execute(statement)).flatten())
                .or_else(|| statement.execute_with_rewritten_defaults(statement.open()?.rel()));
            write_buffer::flush_current();
            rows
        };
        let statement = format!("COPY {} ({}) FROM STDIN", self.name, definition.sql_columns());
        let rows = definition.environment.apply(Work::Copy, || copy::from_reader(&statement, read, execute));
        rows.unwrap_or_else(|| {
            OrochiError::Forbidden { what: format!("the owner of table {} may not insert into it", self.name) }.raise()
        })
    }
}
