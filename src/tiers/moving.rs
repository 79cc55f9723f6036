//! Moving a chunk to another tier.

use super::publisher::Publication;
use super::status::Placement;
use super::{Tier, as_catalog_owner, tables_of};
use crate::audit::{self, Effect};
use crate::cluster::moves::capture;
use crate::columnar::am;
use crate::columnar::mover::offload::{self, Transferred};
use crate::objects;
use crate::objects::fault::{Fault, FaultExt};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::{self, random, shmem};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::prelude::*;
use serde_json::json;

/// Records an object group in a separate transaction, so that it is cleaned up if the move fails. Then publishes the
/// holder list, so that a clone of the server cannot delete the objects.
const GROUP_RECORDER: BackgroundTask =
    BackgroundTask { kind: c"orochi tier noter", function: c"orochi_note_objects_main" };

/// The entry point of [`GROUP_RECORDER`].
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_note_objects_main(_argument: Datum) {
    let mut publication: Option<Publication> = None;
    background_task::serve(|[chunk, group], _| {
        if let Some(publication) = &mut publication {
            return publication.step();
        }
        // The record must be durable before any object is uploaded.
        // PRIVATE: [session] Assigns the variable `synchronous_commit` without its hook.
        // Check: `RecordTransactionCommit`, `SyncRepRequested`.
        // SAFETY: a setting of this process.
        unsafe { pg_sys::synchronous_commit = pg_sys::SyncCommitLevel::SYNCHRONOUS_COMMIT_LOCAL_FLUSH as i32 };
        let statement = "INSERT INTO orochi_internal.object_group (group_id, database, chunk)
            SELECT $1, d.oid, $2 FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database()";
        spi::run_with(statement, &[group.into(), Oid::from(chunk as u32).into()]);
        publication = Some(Publication::default());
        true
    });
}

/// Moves a chunk, or all partitions of one, and returns it: to the heap (hot), into stripes (warm), or with their values into the bucket (cold, frozen).
#[pg_extern(volatile, parallel_unsafe)]
fn move_chunk_to_tier(chunk: RegClass, tier: &str) -> RegClass {
    server::forbid_if_read_only(c"orochi.move_chunk_to_tier()");
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    let tier = Tier::parse(tier).or_raise();
    audit::transactional("move_chunk_to_tier", |operation| {
        operation.relation(chunk.0).details(json!({"tier": tier.name()}));
        // An explicit move may read frozen data.
        server::with_setting(c"orochi.read_frozen", Some(c"on"), || {
            operation.effect = tables_of(chunk.0, "move_chunk_to_tier")
                .into_iter()
                .map(|table| move_table(table, tier))
                .max()
                .unwrap_or_default();
        });
    });
    chunk
}

fn move_table(table: Oid, tier: Tier) -> Effect {
    capture::forbid_while_moving(table).or_raise();
    let before = Placement::of(table);
    let is_cold = matches!(tier, Tier::Cold | Tier::Frozen);
    if is_cold {
        check(table);
    }
    let moved = match tier {
        Tier::Hot => {
            call("decompress_chunk", table);
            Transferred::default()
        }
        Tier::Warm if before.cold_stripes > 0 => offload::from_object_store(open(table).rel()).or_raise(),
        Tier::Warm => {
            call("compress_chunk", table);
            Transferred::default()
        }
        Tier::Cold | Tier::Frozen => {
            // Flush delta rows into stripes first, and pack the indexes, which stay local. A columnar table that is not a chunk is used as it is.
            if before.tier == Tier::Hot || is_chunk(table) {
                call("compress_chunk", table);
                // A compression policy packs those of a busy chunk later.
                crate::hypertable::pack_indexes(table);
            }
            let open = open(table);
            let group = create_group(table);
            offload::to_object_store(open.rel(), group, tier == Tier::Frozen).or_raise()
        }
    };
    // An empty chunk has nothing to offload.
    let reached = if is_cold && moved.stripes == 0 && before.cold_stripes == 0 { Tier::Warm } else { tier };
    if before.tier != reached || moved.stripes > 0 {
        record(table, before.tier, reached, moved);
        return Effect::AtCommit;
    }
    Effect::None
}

/// Checks up front that a table can be moved to the cold tier.
fn check(table: Oid) {
    let open = OpenRel::table(table, LockMode::AccessShare);
    let name = open.rel().name();
    if open.rel().is_temporary() {
        OrochiError::Unsupported {
            what: format!("cannot move temporary table \"{name}\" to the object store"),
            hint: Some("Use a permanent table."),
        }
        .raise();
    }
    open.unlock(LockMode::AccessShare);
    let writable = if !objects::settings::are_complete() {
        Err(Fault::NotSet)
    } else if objects::settings::is_read_only() {
        Err(Fault::ReadOnly { bucket: objects::settings::bucket() })
    } else {
        objects::client::probe()
    };
    writable.map_err(|fault| fault.at(format!("could not move table \"{name}\" to another tier"))).or_raise();
}

/// Opens a columnar table with a lock that excludes the mover, VACUUM and other tier moves.
fn open(table: Oid) -> OpenRel {
    let open = OpenRel::owned(table, LockMode::ShareUpdateExclusive);
    if !am::is_columnar(open.rel()) {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", open.rel().name()) }.raise();
    }
    open
}

fn is_chunk(table: Oid) -> bool {
    let query = "SELECT EXISTS (SELECT FROM pg_catalog.pg_partition_ancestors($1) a JOIN orochi.hypertables h ON h.hypertable = a.relid)";
    as_catalog_owner(|| spi::execute_one(query, &[table.into()])) == Some(true)
}

/// Calls an Orochi chunk function as the current user.
fn call(function: &str, table: Oid) {
    spi::run_with(&format!("SELECT orochi.{function}($1::pg_catalog.oid::pg_catalog.regclass)"), &[table.into()]);
}

/// Creates and records a new object group.
fn create_group(table: Oid) -> u64 {
    let group = random::number();
    if let Err(failure) = GROUP_RECORDER.run([i64::from(table.to_u32()), group as i64]) {
        failure.raise_as("could not record a move to the object store".into());
    }
    group
}

fn record(table: Oid, from: Tier, to: Tier, moved: Transferred) {
    let user = server::user_name();
    let statement =
        "INSERT INTO orochi_internal.tier_transition (chunk, chunk_name, from_tier, to_tier, moved_by, stripes, bytes)
        SELECT c.oid, pg_catalog.format('%I.%I', n.nspname, c.relname), $2, $3, $4::pg_catalog.name, $5, $6
        FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = $1";
    let arguments = [
        table.into(),
        from.name().into(),
        to.name().into(),
        user.as_str().into(),
        (moved.stripes as i32).into(),
        (moved.bytes as i64).into(),
    ];
    as_catalog_owner(|| spi::run_with(statement, &arguments));
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.move_chunk_to_tier(regclass, text) IS
    'moves a chunk to a storage tier: hot (heap), warm (columnar), cold (S3) or frozen (S3, readable only with orochi.read_frozen)';
"#,
    name = "move_chunk",
    requires = [move_chunk_to_tier, "tiers", "compress_chunk"]
);
