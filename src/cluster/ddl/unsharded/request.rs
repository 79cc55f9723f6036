//! Changes to one node's copy of a single-shard or reference table for which there is no statement.

use super::reshape;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, here};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::participant;
use crate::cluster::transport::rpc;
use crate::columnar::write::write_buffer;
use crate::partitioning::sys::repartition::storage;
use crate::pg::catalog::rows::change_class;
use crate::pg::catalog::{RelKind, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::pg_extern;
use serde::{Deserialize, Serialize};
use std::ffi::CString;

/// `table_ddl.sql` writes some of these too.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Lock,
    /// ALTER TABLE ... INHERIT leaves columns and constraints local, so that they would survive the parent's.
    MarkInherited {
        columns: Vec<String>,
        constraints: Vec<String>,
    },
    /// For a materialized view.
    SetPopulated(bool),
    /// Empties a reference table, whose rows the coordinator is about to resend.
    ClearCopy,
    AddShard,
    RemoveShard {
        is_columnar: bool,
    },
}

// PRIVATE: [catalog] Clears `attislocal` in `pg_attribute` and `conislocal` in `pg_constraint` with SQL.
// Check: `MergeAttributesIntoExisting`, `MergeConstraintsIntoExisting`.
const MARK_INHERITED: &str = "WITH columns AS (UPDATE pg_attribute SET attislocal = false WHERE attrelid = $1 AND attinhcount > 0 AND attname = ANY ($2))
    UPDATE pg_constraint SET conislocal = false WHERE conrelid = $1 AND coninhcount > 0 AND conname = ANY ($3)";

impl Request {
    pub fn run_everywhere(&self, table: Oid, nodes: Option<&AllNodes>) {
        self.run_here(table);
        self.run_on_others(table, nodes);
    }

    pub fn run_on_others(&self, table: Oid, nodes: Option<&AllNodes>) {
        let arguments =
            [relations::sql_name(table), serde_json::json!(self).to_string()].map(|text| CString::new(text).ok());
        for link in nodes.into_iter().flat_map(AllNodes::others) {
            owner_code::confine_table(table, || {
                ask(link, "SELECT orochi_internal.single_shard_request($1, $2)", &arguments)
            })
            .or_raise();
        }
    }

    fn run_here(&self, table: Oid) {
        drop(OpenRel::owned(table, LockMode::AccessExclusive));
        server::with_system_names(|| here(|| self.execute(table)));
    }

    fn execute(&self, table: Oid) {
        match self {
            Self::Lock => (),
            Self::MarkInherited { columns, constraints } => server::as_superuser(|| {
                spi::run_with(MARK_INHERITED, &[table.into(), columns.clone().into(), constraints.clone().into()])
            }),
            Self::SetPopulated(is_populated) => {
                if RelKind::of(table) != RelKind::MATVIEW {
                    OrochiError::WrongObject {
                        what: format!("{} is not a materialized view", relations::sql_name(table)),
                    }
                    .raise();
                }
                // PRIVATE: [catalog] Sets `relispopulated` of a materialized view.
                // Check: `SetMatViewPopulatedState`.
                // SAFETY: the view exists, and `run_here` has locked it exclusively.
                unsafe { change_class(table, |form| form.relispopulated = *is_populated) };
                server::next_command();
            }
            Self::ClearCopy => {
                if Distribution::of(table) != Some(Distribution::Reference) {
                    OrochiError::WrongObject {
                        what: format!("{} is not a reference table", relations::sql_name(table)),
                    }
                    .raise();
                }
                write_buffer::flush_table(OpenRel::table(table, LockMode::NoLock).rel());
                storage::clear(table, c"ALTER TABLE");
            }
            Self::AddShard => owner_code::confine_table(table, || reshape::add_shard_here(table)),
            Self::RemoveShard { is_columnar } => {
                owner_code::confine_table(table, || reshape::remove_shard_here(table, *is_columnar))
            }
        }
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.single_shard_request(table_name regclass, request text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn single_shard_request(table_name: RegClass, request: &str) {
    server::forbid_if_read_only(c"orochi_internal.single_shard_request()");
    participant::require_coordinator("function single_shard_request").or_raise();
    let request: Request = rpc::decode(request).or_raise();
    request.run_here(table_name.0);
}
