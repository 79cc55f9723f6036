//! Logs the changes to a moving shard.
//!
//! A trigger writes each deleted and each inserted row to `orochi_internal.shard_change`; an update is both. The sum of the entries between
//! two snapshots is the difference between their contents, so order does not matter and tables need no key.

use super::{catalog, settings};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::metadata::placement::cutover::{internal_table, mark_passed};
use crate::partitioning::sys::attach::loaded;
use crate::pg::catalog::{Catalog, Function, RelKind};
use crate::pg::commands::row_trigger;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::Slot;
use crate::pg::fmgr::function;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::statement::trigger_call::{TriggerCall, TriggerEvent};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::ids;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::snapshot_guards::ActiveSnapshot;
use crate::pg::{LockMode, OpenRel, Rel, server, spi};
use pgrx::prelude::*;
use std::cell::Cell;

const FETCH_ROWS: i64 = 500;

thread_local! {
    /// [`read`] is fetching from the log.
    static IS_READING: Cell<bool> = const { Cell::new(false) };
}

/// A row as text, and how many copies of it were added or, if negative, removed.
pub type Change = (String, i64);

/// The snapshots `$2` and `$3` delimit the transactions. Removals come first, for the sake of unique indexes.
const NET_CHANGES: &str = r#"SELECT orochi_internal.row_image_text(image) COLLATE "C", sum(copies) FROM (
        SELECT * FROM orochi_internal.shard_change WHERE relation = $1 AND xid >= pg_snapshot_xmax($2::pg_snapshot) UNION ALL
        SELECT * FROM orochi_internal.shard_change WHERE relation = $1 AND xid = ANY (ARRAY(SELECT pg_snapshot_xip($2::pg_snapshot)))) c
    WHERE pg_visible_in_snapshot(xid, $3::pg_snapshot) GROUP BY 1 HAVING sum(copies) <> 0 ORDER BY 2"#;

/// Invalid before ALTER EXTENSION UPDATE.
fn function() -> Oid {
    Function::find(c"orochi_internal", c"log_shard_change", &[])
}

/// A materialized view needs no trigger: the lock of the move blocks REFRESH.
pub(super) fn is_installed(relation: Rel) -> bool {
    row_trigger::exists(relation, function()) || RelKind::of(relation.oid()) == RelKind::MATVIEW
}

pub(super) fn install(relation: Oid) {
    if !is_installed(OpenRel::table(relation, LockMode::AccessShare).rel()) {
        row_trigger::create(relation, function());
    }
}

/// Whether a relation is a shard that is being moved away or split, or one of its chunks.
fn is_moving(relation: Oid) -> bool {
    let Ok(Some(map)) = map::current() else { return false };
    let Some(running) = map.moves.running().filter(|running| running.source == map.me || running.is_split()) else {
        return false;
    };
    let Some(table) = crate::cluster::metadata::definition::table_of_shard(relation) else { return false };
    let Some(Distribution::Hash { shards, group }) = Distribution::of(table) else { return false };
    if running.resharding.is_some() {
        return running.is_split() && running.source_group() == Some(&group);
    }
    let shard = partition::by_remainder(OpenRel::table(table, LockMode::AccessShare).rel(), running.shard, shards);
    group == running.group && shard.is_some_and(|shard| shard == relation || shard == partition::parent(relation))
}

/// To be called for each new chunk.
pub fn add_chunk(chunk: Oid) {
    if is_moving(chunk) {
        install(chunk);
    }
}

/// Refuses to rewrite a chunk that is being moved: queries would queue behind the lock request. Policies retry after this SQLSTATE.
pub fn forbid_while_moving(chunk: Oid) -> Result<(), OrochiError> {
    if !is_moving(chunk) {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: format!("could not change the storage of {}", catalog::name(chunk)),
        sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
        detail: "Its shard is being moved or split.".into(),
        hint: Some("Retry when orochi.shard_moves() shows that the move has ended."),
    })
}

fn triggers() -> Vec<(u32, u32)> {
    let sql = "SELECT t.oid::bigint, t.tgrelid::bigint FROM pg_depend d JOIN pg_trigger t ON t.oid = d.objid
        WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = $1 AND d.classid = 'pg_trigger'::regclass";
    catalog::query(sql, &[function().into()])
}

/// Drops the triggers of tables that are locked exclusively.
pub(super) fn uninstall(tables: &[Oid]) {
    for (trigger, _) in triggers().into_iter().filter(|(_, table)| tables.contains(&(*table).into())) {
        loaded::drop_object(Catalog::Trigger.oid(), trigger.into());
    }
}

fn has_log_entries() -> bool {
    internal_table(c"shard_change", LockMode::AccessShare).is_some_and(|log| log.rel().physical_blocks() > 0)
}

pub(super) fn has_leftovers() -> bool {
    has_log_entries() || !triggers().is_empty()
}

/// Drops the triggers and empties the log, in transactions of its own.
pub(super) fn clean_up() {
    for (trigger, relation) in server::transaction(triggers) {
        server::transaction(|| {
            prepare_to_lock(relation.into());
            loaded::drop_object(Catalog::Trigger.oid(), trigger.into());
        });
    }
    server::transaction(|| {
        settings::limit_lock_waits(settings::lock_timeout());
        if has_log_entries() {
            ddl::execute("TRUNCATE orochi_internal.shard_change");
        }
    });
}

/// Waits out autovacuum and long transactions without blocking queries, and limits the following waits, which do block them.
pub(super) fn prepare_to_lock(relation: Oid) {
    settings::limit_lock_waits(super::locking::quiet_wait());
    Lock::relation(relation).acquire(LockMode::ShareUpdateExclusive);
    Lock::relation(relation).wait_for_holders();
    settings::limit_lock_waits(settings::lock_timeout());
}

/// Keeps a late [`clean_up`] after an earlier move from emptying the log.
pub(super) fn hold_log() {
    drop(internal_table(c"shard_change", LockMode::AccessShare));
}

/// A snapshot as a `pg_snapshot` literal.
pub(super) fn position(snapshot: Snap) -> String {
    let _active = ActiveSnapshot::push(snapshot);
    // SAFETY: pg_current_snapshot() takes no arguments and returns a `pg_snapshot`, whose text is copied at once.
    let text =
        unsafe { function::output_with(pg_sys::F_PG_SNAPSHOT_OUT, function::call(pg_sys::F_PG_CURRENT_SNAPSHOT, [])) };
    text.to_string_lossy().into_owned()
}

/// Passes `each` the net changes of a relation between two positions. The sort spills to disk beyond `work_mem`.
pub(super) fn read(
    relation: Oid,
    from: &str,
    to: &str,
    mut each: impl FnMut(Change) -> Result<(), OrochiError>,
) -> Result<(), OrochiError> {
    let arguments = [relation.into(), from.into(), to.into()];
    // The log has no useful statistics.
    let cursor = server::with_setting(c"enable_seqscan", Some(c"off"), || spi::Cursor::open(NET_CHANGES, &arguments));
    loop {
        let reading = Scoped::set(&IS_READING, true);
        let changes = cursor.fetch(FETCH_ROWS, |row| (row.value(1), row.value(2)));
        drop(reading);
        if changes.is_empty() {
            return Ok(());
        }
        changes.into_iter().try_for_each(&mut each)?;
    }
}

/// Rows are logged in binary, because their text would depend on the writer's settings.
#[pg_extern(sql = false)]
fn log_shard_change(call: pg_sys::FunctionCallInfo) {
    let misuse = || OrochiError::WrongObject { what: "log_shard_change() is reserved for shard moves".into() };
    let log = internal_table(c"shard_change", LockMode::RowExclusive).ok_or_else(misuse).or_raise();
    // SAFETY: `call` is the frame of this call.
    let trigger =
        unsafe { TriggerCall::new(call) }.filter(|trigger| trigger.is_internal() && log.rel().descriptor().len() == 4);
    let (trigger, xid) = (trigger.ok_or_else(misuse).or_raise(), ids::top_full_xid());
    mark_passed();
    let (table, rows) = (trigger.table(), trigger.data());
    let entries: &[(_, i32)] = match trigger.event() {
        TriggerEvent::Insert => &[(rows.tg_trigslot, 1)],
        TriggerEvent::Delete => &[(rows.tg_trigslot, -1)],
        _ => &[(rows.tg_trigslot, -1), (rows.tg_newslot, 1)],
    };
    for (slot, copies) in entries {
        // SAFETY: only `install` creates an internal trigger for this function, AFTER ROW, so the slot holds a row of the table. The
        // values have the types of the log's columns, and a composite datum is a varlena without external references.
        unsafe {
            let slot = Slot::of(*slot);
            slot.deform(slot.descriptor().len());
            let row = pg_sys::heap_form_tuple(table.desc(), slot.tts_values, slot.tts_isnull);
            let image = pg_sys::heap_copy_tuple_as_datum(row, table.desc());
            let mut values: [Datum; 4] = [table.oid().into(), xid.into(), (*copies).into(), image];
            let entry = pg_sys::heap_form_tuple(log.rel().desc(), values.as_mut_ptr(), [false; 4].as_mut_ptr());
            // PRIVATE: [catalog] Inserts into a move's change log with the function for system catalogs.
            // Check: `CatalogTupleInsert` accepts any heap.
            pg_sys::CatalogTupleInsert(log.rel().raw(), entry);
        }
    }
}

#[pg_extern(sql = false)]
fn row_image_text(call: pg_sys::FunctionCallInfo) -> String {
    if !IS_READING.get() {
        OrochiError::WrongObject { what: "row_image_text() is reserved for shard moves".into() }.raise();
    }
    // SAFETY: `read` runs no user code, and passes only images that were logged while the move has had their table locked.
    unsafe { function::output_with(pg_sys::F_RECORD_OUT, pgrx::pg_getarg_datum_raw(call, 0)) }
        .to_string_lossy()
        .into_owned()
}
