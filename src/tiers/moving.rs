//! Moving a chunk to another tier.

use super::publisher::Publication;
use super::status::Placement;
use super::{Tier, as_keeper, tables_of};
use crate::audit::{self, Effect};
use crate::cluster::moves::capture;
use crate::columnar::am;
use crate::columnar::mover::offload::{self, Transferred};
use crate::objects;
use crate::objects::fault::{Fault, FaultExt};
use crate::pg::error::done;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::shmem;
use crate::pg::server::{self, random};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;
use serde_json::json;

/// Notes a group of objects in a transaction of its own, so that they are found and deleted if the move fails. Then publishes the
/// holder list, so that a copy of the server cannot delete them.
const GROUP_RECORDER: BackgroundTask =
    BackgroundTask { kind: c"orochi tier noter", function: c"orochi_note_objects_main" };

/// Entry function of that process.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_note_objects_main(_argument: pg_sys::Datum) {
    let mut publication: Option<Publication> = None;
    background_task::serve(|[chunk, group], _| {
        if let Some(publication) = &mut publication {
            return publication.step();
        }
        // What is stored next is not in the database, so the note has to be on disk before.
        // SAFETY: a setting of this process.
        unsafe { pg_sys::synchronous_commit = pg_sys::SyncCommitLevel::SYNCHRONOUS_COMMIT_LOCAL_FLUSH as i32 };
        let statement = "INSERT INTO orochi_internal.object_group (group_id, database, chunk)
            SELECT $1, d.oid, $2 FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database()";
        done(Spi::run_with_args(statement, &[group.into(), Oid::from(chunk as u32).into()]));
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
        // What is frozen is read if it has to be: somebody has asked for it.
        server::with_setting(c"orochi.read_frozen", Some(c"on"), || {
            operation.effect =
                tables_of(chunk.0).into_iter().map(|table| move_table(table, tier)).max().unwrap_or_default();
        });
    });
    chunk
}

fn move_table(table: Oid, tier: Tier) -> Effect {
    capture::forbid_while_moving(table).or_raise();
    let before = Placement::of(table);
    let is_far = matches!(tier, Tier::Cold | Tier::Frozen);
    if is_far {
        check(table);
    }
    let moved = match tier {
        Tier::Hot => {
            call("decompress_chunk", table);
            Transferred::default()
        }
        Tier::Warm if before.far_stripes > 0 => offload::back(open(table).rel()).or_raise(),
        Tier::Warm => {
            call("compress_chunk", table);
            Transferred::default()
        }
        Tier::Cold | Tier::Frozen => {
            // Rows that wait are put into stripes first. A table that is no chunk is taken as it is, if it is columnar.
            if before.tier == Tier::Hot || is_chunk(table) {
                call("compress_chunk", table);
            }
            let open = open(table);
            let group = note(table);
            offload::away(open.rel(), group, tier == Tier::Frozen).or_raise()
        }
    };
    // A chunk without rows has nothing that could lie elsewhere.
    let reached = if is_far && moved.stripes == 0 && before.far_stripes == 0 { Tier::Warm } else { tier };
    if before.tier != reached || moved.stripes > 0 {
        record(table, before.tier, reached, moved);
        return Effect::AtCommit;
    }
    Effect::None
}

/// Looks before anything is done whether a table can be cold.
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
    let reachable = if objects::settings::are_complete() { objects::ask::probe() } else { Err(Fault::NotSet) };
    reachable.map_err(|fault| fault.at(format!("could not move table \"{name}\" to another tier"))).or_raise();
}

/// Opens a columnar table, and keeps the mover, VACUUM and others who move it away.
fn open(table: Oid) -> OpenRel {
    let open = OpenRel::owned(table, LockMode::ShareUpdateExclusive);
    if !am::is_columnar(open.rel().raw()) {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", open.rel().name()) }.raise();
    }
    open
}

fn is_chunk(table: Oid) -> bool {
    let query = "SELECT EXISTS (SELECT FROM pg_catalog.pg_partition_ancestors($1) a JOIN orochi.hypertables h ON h.hypertable = a.relid)";
    done(as_keeper(|| Spi::get_one_with_args(query, &[table.into()]))) == Some(true)
}

/// Calls a function of Orochi that changes a chunk, as the user.
fn call(function: &str, table: Oid) {
    done(Spi::run_with_args(
        &format!("SELECT orochi.{function}($1::pg_catalog.oid::pg_catalog.regclass)"),
        &[table.into()],
    ));
}

/// A new group of objects, which is noted.
fn note(table: Oid) -> u64 {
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
    done(as_keeper(|| Spi::run_with_args(statement, &arguments)));
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.move_chunk_to_tier(regclass, text) IS
    'moves a chunk to a storage tier: hot (heap), warm (columnar), cold (S3) or frozen (S3, readable only with orochi.read_frozen)';
"#,
    name = "move_chunk",
    requires = [move_chunk_to_tier, "tiers", "compress_chunk"]
);
