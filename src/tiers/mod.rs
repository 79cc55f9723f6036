//! Tiered storage: hot (heap), warm (columnar), cold (vectors in S3) and frozen (cold, and readable only with
//! `orochi.read_frozen`).
//!
//! - [`moving`]: `move_chunk_to_tier`. `schema.sql` has the move history and the object groups.
//! - [`status`]: each chunk's tier. `policy.sql`: tiering by age and last [`access`]. [`verify`], [`health`]: integrity checks.
//! - [`cleaner`]: garbage collection. [`holders`]: references from copies of the database.
//! - [`retention`]: retention for backups and standbys. [`publisher`]: publishing holder lists.

mod access;
mod cleaner;
mod health;
mod holders;
mod moving;
mod publisher;
mod retention;
pub mod settings;
mod status;
mod verify;

use crate::execution::fetches;
use crate::pg::compat::custom_scan;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, catalog, partition, server};

/// Registers the job that deletes objects, the health check, and the S3 counters of index scans in EXPLAIN. Once, in `_PG_init`.
pub fn init() {
    cleaner::register();
    health::register();
    server::shmem::register(&publisher::VISITS);
    custom_scan::on_explain_node(fetches::explain);
}

/// Where the rows of a chunk are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tier {
    Hot,
    Warm,
    Cold,
    Frozen,
}

const TIERS: [Tier; 4] = [Tier::Hot, Tier::Warm, Tier::Cold, Tier::Frozen];

impl Tier {
    fn name(self) -> &'static str {
        match self {
            Self::Hot => "hot",
            Self::Warm => "warm",
            Self::Cold => "cold",
            Self::Frozen => "frozen",
        }
    }

    fn parse(name: &str) -> Result<Self, OrochiError> {
        TIERS.into_iter().find(|tier| tier.name() == name).ok_or_else(|| OrochiError::InvalidOption {
            what: format!("unrecognized storage tier \"{name}\""),
            hint: "Valid tiers are hot, warm, cold and frozen.".into(),
        })
    }
}

/// The leaf tables of a user's table, excluding foreign tables. Keeps no locks.
fn tables_of(table: Oid, function: &str) -> Vec<Oid> {
    server::require_owner_of(table);
    catalog::whole_table::require(table, function);
    let open = OpenRel::owned(table, LockMode::AccessShare);
    let mut tables = if open.rel().is_partitioned() { partition::leaves(table) } else { vec![table] };
    open.unlock(LockMode::AccessShare);
    tables.retain(|table| {
        let open = OpenRel::table(*table, LockMode::AccessShare);
        let is_foreign = open.rel().is_foreign();
        open.unlock(LockMode::AccessShare);
        !is_foreign
    });
    tables
}

/// Runs `body` with privileges on the tier catalog tables.
fn as_catalog_owner<R>(body: impl FnOnce() -> R) -> R {
    server::as_user(catalog::roles::BOOTSTRAP_SUPERUSER, body)
}

pgrx::extension_sql_file!("schema.sql", name = "tiers", requires = ["jobs", remote_tier_transitions]);
pgrx::extension_sql_file!("policy.sql", name = "tiering_policies", requires = ["tiers", "policies", "move_chunk"]);
