//! Chunk compression: converts heap chunks to columnar, and recompresses columnar chunks into full, sorted stripes.

use super::definition::Definition;
use crate::audit::{self, Effect};
use crate::cluster::ddl::here;
use crate::cluster::moves::capture;
use crate::columnar::{self, am, mover};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, core_settings, owner_code, shmem};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, compat, partition, spi};
use pgrx::prelude::*;

/// The target of a call. It is not left locked, because two sessions that upgrade a weak lock would deadlock.
struct Chunk {
    hypertable: Oid,
    /// The chunk, or its partitions if it has any; without foreign tables, whose rows are elsewhere.
    tables: Vec<Oid>,
}

impl Chunk {
    /// Looks up a chunk that the current user may change.
    fn of(chunk: Oid) -> Self {
        if !shmem::is_preloaded() {
            OrochiError::NotPreloaded.raise();
        }
        server::require_owner_of(chunk);
        // The hypertable is locked first, as in `drop_chunks`.
        let hypertable = partition::topmost(chunk)
            .filter(|topmost| Definition::of(OpenRel::table(*topmost, LockMode::AccessShare).rel()).is_some());
        let open = OpenRel::owned(chunk, LockMode::AccessShare);
        let hypertable = hypertable.unwrap_or_else(|| {
            let what = format!("\"{}\" is not a chunk of a hypertable", open.rel().name());
            OrochiError::WrongObject { what }.raise()
        });
        let mut tables = if open.rel().is_partitioned() { partition::leaves(chunk) } else { vec![chunk] };
        open.unlock(LockMode::AccessShare);
        tables.retain(|table| {
            let open = OpenRel::owned(*table, LockMode::AccessShare);
            let is_foreign = open.rel().is_foreign();
            if is_foreign {
                pgrx::notice!("\"{}\" is a foreign table, skipping", open.rel().name());
            }
            open.unlock(LockMode::AccessShare);
            !is_foreign
        });
        capture::forbid_while_moving(chunk).or_raise();
        Self { hypertable, tables }
    }
}

/// Rewrites a chunk, which is locked until the end of the transaction. A columnar one gets the options of its hypertable.
fn set_access_method(chunk: OpenRel, method: &str, options_of: Option<Oid>) {
    let oid = chunk.rel().oid();
    // Upgrading the lock could deadlock.
    chunk.unlock(LockMode::AccessShare);
    let chunk = OpenRel::table(oid, LockMode::AccessExclusive);
    if let Some(hypertable) = options_of {
        columnar::inherit_options(hypertable, oid);
    }
    let name = chunk.rel().sql_name();
    drop(chunk);
    owner_code::confine_table(oid, || here(|| spi::run(&format!("ALTER TABLE {name} SET ACCESS METHOD {method}"))));
}

fn compress(table: Oid, hypertable: Oid, if_not_compressed: bool, recompress: bool) -> Effect {
    let open = OpenRel::table(table, LockMode::AccessShare);
    if !am::is_columnar(open.rel()) {
        set_access_method(open, "columnar", Some(hypertable));
        return Effect::AtCommit;
    }
    let name = open.rel().name();
    if !if_not_compressed {
        OrochiError::DuplicateObject { what: format!("chunk \"{name}\" is already columnar") }.raise();
    }
    // A worker would not see this transaction's new table or changes, and no other session can be using it.
    if open.rel().is_new_in_transaction() || open.rel().is_locked_by_me(LockMode::AccessExclusive) {
        drop(open);
        compat::rewrite(table);
        return Effect::AtCommit;
    }
    let changed = mover::compact_in_worker(table)
        .unwrap_or_else(|failure| failure.raise_as(format!("could not compress chunk \"{name}\"")));
    // A caller with a lock timeout, such as the policy, expects an error for a busy table.
    if recompress && !pack_indexes(table) {
        let busy = OrochiError::OperationFailed {
            what: format!("could not pack the indexes of chunk \"{name}\""),
            sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
            detail: "Other sessions kept using the chunk.".into(),
            hint: Some("Call compress_chunk() with recompress => true again later."),
        };
        if !core_settings::lock_timeout().is_zero() {
            busy.raise();
        }
        pgrx::warning!("{busy}, because other sessions kept using it");
    }
    if changed { Effect::Immediate } else { Effect::None }
}

/// Packs the mostly dense indexes of a columnar chunk; false if it is in use.
pub fn pack_indexes(table: Oid) -> bool {
    mover::pack_in_worker(table).unwrap_or_else(|failure| {
        let name = OpenRel::table(table, LockMode::AccessShare).rel().name();
        failure.raise_as(format!("could not pack the indexes of chunk \"{name}\""))
    })
}

fn decompress(table: Oid, if_compressed: bool) -> Effect {
    let open = OpenRel::table(table, LockMode::AccessShare);
    if am::is_columnar(open.rel()) {
        set_access_method(open, "heap", None);
        return Effect::AtCommit;
    }
    if !if_compressed {
        OrochiError::DuplicateObject { what: format!("chunk \"{}\" is not columnar", open.rel().name()) }.raise();
    }
    Effect::None
}

/// Calls `change` with each table of a chunk and its hypertable, as one audited operation.
fn change_chunk(action: &str, chunk: Oid, change: impl Fn(Oid, Oid) -> Effect) {
    audit::transactional(action, |operation| {
        operation.relation(chunk);
        let Chunk { hypertable, tables } = Chunk::of(chunk);
        operation.effect = tables.into_iter().map(|table| change(table, hypertable)).max().unwrap_or_default();
    });
}

/// Compresses a chunk and returns it. `chunk` is version 0.1.0's name for the first argument. A columnar chunk is always
/// recompressed, but its indexes are rebuilt only with `recompress`, because that blocks other sessions.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.compress_chunk(uncompressed_chunk regclass DEFAULT NULL, if_not_compressed boolean DEFAULT true, recompress boolean DEFAULT false,
    chunk regclass DEFAULT NULL)
RETURNS regclass VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn compress_chunk(call: Frame) -> Option<RegClass> {
    server::forbid_if_read_only(c"orochi.compress_chunk()");
    let chunk = call.relation(0).or_else(|| call.relation(3))?;
    change_chunk("compress_chunk", chunk, |table, hypertable| {
        compress(table, hypertable, call.flag(1, true), call.flag(2, false))
    });
    Some(RegClass(chunk))
}

/// Puts the rows of a chunk back on the heap, and returns it. The arguments are as for `compress_chunk`.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.decompress_chunk(uncompressed_chunk regclass DEFAULT NULL, if_compressed boolean DEFAULT true, chunk regclass DEFAULT NULL)
RETURNS regclass VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn decompress_chunk(call: Frame) -> Option<RegClass> {
    server::forbid_if_read_only(c"orochi.decompress_chunk()");
    let chunk = call.relation(0).or_else(|| call.relation(2))?;
    change_chunk("decompress_chunk", chunk, |table, _| decompress(table, call.flag(1, true)));
    Some(RegClass(chunk))
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.compress_chunk(regclass, boolean, boolean, regclass) IS 'converts a chunk to columnar storage, or recompresses a columnar chunk into full, sorted stripes';
COMMENT ON FUNCTION orochi.decompress_chunk(regclass, boolean, regclass) IS 'converts a columnar chunk to heap storage';
"#,
    name = "compress_chunk",
    requires = [compress_chunk, decompress_chunk]
);
