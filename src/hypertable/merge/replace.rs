//! Copies a group of chunks into a new one without blocking reads or writes, and then swaps them.
//!
//! The copies are frozen, so that snapshots from before the merge see them. That is correct if all snapshots see the same rows in
//! the sources, which is checked again under the exclusive lock. The same check detects concurrent writes.

use super::plan;
use super::source::{Source, Storage};
use crate::cluster::ddl::unsharded::reshape;
use crate::cluster::moves::capture;
use crate::columnar::store::{Store, metapage};
use crate::columnar::successor::Successor;
use crate::columnar::write::write_buffer;
use crate::columnar::{am, btree};
use crate::hypertable::definition::TimeColumn;
use crate::hypertable::span::Span;
use crate::hypertable::{chunk, created};
use crate::partitioning::sys::attach::loaded;
use crate::partitioning::{moving, part};
use crate::pg::access::{freeze, row_scan};
use crate::pg::catalog::{Catalog, privileges};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, owner_code};
use crate::pg::storage::locks::{self, Lock};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot_guards::RegisteredSnapshot;
use crate::pg::transaction::{horizon, lock_retry, state};
use crate::pg::{LockMode, OpenRel, Rel, compat, partition, spi};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

/// Queries queue behind the exclusive lock request. It ends before deadlock detection would cancel one of them.
const SWAP_LOCK_TIMEOUT: &CStr = c"600ms";

/// Predicate locks outlive their transaction, and would be lost with the chunks `$1`.
const HAS_PREDICATE_LOCKS: &str = "SELECT true FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
    WHERE l.mode = 'SIReadLock' AND l.relation = ANY ($1 || ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = ANY ($1)))";

struct Merge<'a> {
    table: Rel<'a>,
    /// The hypertable or its shard.
    parent: Rel<'a>,
    column: TimeColumn,
    chunks: &'a [Oid],
    /// Not after the xmin of `snapshot`, which keeps later changes from being pruned.
    horizon: Xid,
    snapshot: RegisteredSnapshot,
}

/// Returns the new chunk, or `None` if these are not neighbors that can be merged. The caller owns the hypertable.
pub fn merge(table: Rel, column: TimeColumn, chunks: &[Oid]) -> Result<Option<Oid>, OrochiError> {
    if state::uses_transaction_snapshot() {
        let what = "chunks can only be merged at READ COMMITTED".into();
        return Err(OrochiError::Unsupported { what, hint: Some("Call orochi.merge_chunks().") });
    }
    server::begin_writing();
    let parents = if column.in_shards { partition::own(table) } else { vec![table.oid()] };
    let parent = chunks.get(1).and_then(|chunk| partition::attached_to(*chunk)).filter(|it| parents.contains(it));
    let Some(parent) = parent.map(|parent| OpenRel::table(parent, LockMode::AccessShare)) else { return Ok(None) };
    let Some(column) = TimeColumn::of(parent.rel()).filter(|own| !own.in_shards) else { return Ok(None) };
    let snapshot = RegisteredSnapshot::latest();
    let horizon = horizon::oldest_xid(OpenRel::table(chunks[1], LockMode::AccessShare).rel());
    owner_code::confine(table.owner(), || {
        Merge { table, parent: parent.rel(), column, chunks, horizon, snapshot }.run()
    })
}

impl Merge<'_> {
    fn run(&self) -> Result<Option<Oid>, OrochiError> {
        let Some(span) = self.span() else { return Ok(None) };
        capture::forbid_while_moving(self.chunks[0])?;
        // The lock excludes DDL, VACUUM, compaction and other merges.
        let sources =
            self.chunks.iter().map(|chunk| Source::of(self.table.oid(), *chunk, LockMode::ShareUpdateExclusive));
        let Some(total) = sources.reduce(|total, next| total?.combine(next?)).flatten() else { return Ok(None) };
        self.last_change()?;
        let merged = self.create(span, total);
        self.load(merged, total.storage)?;
        // A long transaction would make the swap block others in vain.
        Lock::relation(self.parent.oid()).wait_for_holders();
        server::with_setting(c"lock_timeout", Some(SWAP_LOCK_TIMEOUT), || {
            lock_retry::yielding_to_readers(|| self.lock());
            self.swap(merged, span)
        })?;
        Ok(Some(merged))
    }

    /// The times of the new chunk; `None` unless the sources are consecutive chunks.
    fn span(&self) -> Option<Span> {
        let all = plan::chunks(self.parent, self.column);
        let run = all.windows(self.chunks.len()).find(|run| run.iter().map(|(_, chunk)| chunk).eq(self.chunks))?;
        Some(Span { first: run.first()?.0.first, last: run.last()?.0.last })
    }

    fn in_use(&self, detail: String) -> OrochiError {
        OrochiError::OperationFailed {
            what: format!("could not merge chunks of hypertable \"{}\"", self.table.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
            detail,
            hint: Some("Retry after the running transactions have ended."),
        }
    }

    /// The newest transaction that has changed a source. Fails unless every snapshot sees it.
    fn last_change(&self) -> Result<Xid, OrochiError> {
        self.chunks.iter().try_fold(Xid::FROZEN, |newest, chunk| {
            let open = OpenRel::table(*chunk, LockMode::NoLock);
            let change = if am::is_columnar(open.rel()) {
                write_buffer::flush_table(open.rel());
                Store::open(open.rel())
                    .map_or(Some(newest), |store| freeze::last_change_before(store.relation(), self.horizon))
            } else {
                freeze::last_change_before(open.rel(), self.horizon)
            };
            let detail =
                || format!("Chunk \"{}\" has changes that some transactions do not see yet.", open.rel().name());
            change.map(|change| newest.newer(change)).ok_or_else(|| self.in_use(detail()))
        })
    }

    fn create(&self, span: Span, total: Source) -> Oid {
        let (kind, finite) = (self.column.kind, span.and(self.column.kind.limits()));
        let suffix = format!("{}_to_{}", kind.suffix(finite.first), kind.suffix(finite.last.saturating_add(1)));
        let method = if total.storage == Storage::Heap { "heap" } else { "columnar" };
        let merged = part::create(self.table, &self.parent.c_name(), &suffix, Some(method));
        created::set(merged, total.created_at);
        part::inherit_not_valid(self.table.oid(), merged);
        server::as_superuser(|| loaded::build_indexes(self.parent.oid(), merged));
        merged
    }

    fn load(&self, merged: Oid, storage: Storage) -> Result<(), OrochiError> {
        let open = || OpenRel::table(merged, LockMode::AccessExclusive);
        let (target, mut columnar) = (open(), (storage != Storage::Heap).then(|| Successor::begin(open())));
        for chunk in self.chunks {
            let source = OpenRel::table(*chunk, LockMode::NoLock);
            let columns = moving::source_columns(target.rel(), source.rel());
            row_scan::for_each_row(source.rel(), self.snapshot.snap(), None, |values, nulls| {
                let row = columns.iter().map(|column| (values[*column], nulls[*column]));
                // SAFETY: the target is new, and `columns` maps each of its columns to the source's of the same name and type.
                unsafe {
                    match &mut columnar {
                        Some(columnar) => columnar.store(row),
                        None => freeze::insert(target.rel(), row),
                    }
                }
                Ok::<_, OrochiError>(())
            })?;
        }
        drop(target);
        columnar.into_iter().for_each(Successor::end);
        server::next_command();
        if storage == Storage::Heap {
            // SAFETY: this transaction has created the table, and has just closed it.
            unsafe { compat::reindex_table(merged) };
            return Ok(());
        }
        // Full and sorted stripes, as compress_chunk() leaves them. This also fills the indexes.
        btree::build_for(self.table.oid(), || compat::rewrite(merged));
        server::next_command();
        if storage == Storage::Cold {
            spi::run_with("SELECT orochi.move_chunk_to_tier($1::regclass, 'cold')", &[merged.into()]);
        }
        let target = open();
        freeze::freeze_new_heap(Store::open_for_write(target.rel()).relation());
        metapage::set_rewrite_xid(target.rel(), 0);
        Ok(())
    }

    /// Also locks the tables whose foreign keys reference the sources. Their keys are derived again for the new chunk.
    fn lock(&self) {
        locks::lock_relation(self.parent.oid(), LockMode::AccessExclusive);
        for chunk in self.chunks {
            locks::lock_relation(*chunk, LockMode::AccessExclusive);
            reshape::drop_derived_keys(*chunk);
        }
    }

    fn swap(&self, merged: Oid, span: Span) -> Result<(), OrochiError> {
        let _scratch = ScratchContext::enter();
        capture::forbid_while_moving(self.chunks[0])?;
        if self.span() != Some(span) {
            return Err(self.in_use("A chunk was created between them.".into()));
        } else if spi::one::<bool>(HAS_PREDICATE_LOCKS, &[self.chunks.to_vec().into()]).is_some() {
            return Err(self.in_use("A SERIALIZABLE transaction has read them recently.".into()));
        }
        // As when VACUUM freezes rows: a standby without feedback may have older snapshots.
        horizon::log_recovery_conflict(OpenRel::table(merged, LockMode::NoLock).rel(), self.last_change()?);
        self.chunks.iter().for_each(|chunk| loaded::drop_object(Catalog::Relation.oid(), *chunk));
        let bound = chunk::bound(self.column.kind, span);
        loaded::without_validation(self.parent.oid(), merged, &bound, || part::attach(self.parent, merged, &bound));
        // GRANT does not wait for locks.
        privileges::copy(self.table.oid(), merged);
        Ok(())
    }
}
