//! SQL surface of columnstore indexes. The functions take an index, a partitioned index, or a table for all of its indexes.

use super::coverage::Coverage;
use super::directory::Directory;
use super::refresh::{self, Refresher};
use super::segment::Segment;
use super::{am, block_set, check};
use crate::columnar::store::Store;
use crate::pg::catalog::whole_table;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts, server, spi};
use pgrx::prelude::*;

extension_sql_file!("schema.sql", name = "columnstore_schema", requires = [columnstore_handler]);

/// Handler of the index access method `columnstore`.
#[pg_extern(sql = "
CREATE FUNCTION orochi.columnstore_handler(internal) RETURNS index_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'columnstore_handler_wrapper';
COMMENT ON FUNCTION orochi.columnstore_handler(internal) IS 'columnstore index access method handler';
")]
fn columnstore_handler(_frame: Frame) -> pgrx::datum::Internal {
    pgrx::datum::Internal::from(Some(Datum::from(am::routine())))
}

/// The valid columnstore indexes with storage that a relation stands for, each with its table.
fn indexes_of(relation: Oid) -> Vec<(Oid, Oid)> {
    const QUERY: &str = "WITH RECURSIVE family(oid) AS (SELECT $1 UNION ALL \
            SELECT inhrelid FROM pg_catalog.pg_inherits, family WHERE inhparent = family.oid) \
        SELECT x.indexrelid, x.indrelid, i.relkind = 'i' AND x.indisvalid FROM pg_catalog.pg_index x \
        JOIN pg_catalog.pg_class i ON i.oid = x.indexrelid JOIN pg_catalog.pg_am a ON a.oid = i.relam \
        WHERE a.amname = 'columnstore' AND (x.indexrelid IN (TABLE family) OR x.indrelid IN (TABLE family)) ORDER BY 1";
    let read = || spi::rows(QUERY, &[relation.into()], |row| Some((row.value(1), row.value(2), row.value::<bool>(3))));
    let found = server::with_system_names(read);
    if found.is_empty() {
        let name = OpenRel::part(relation, LockMode::AccessShare).rel().name();
        OrochiError::WrongObject { what: format!("\"{name}\" is neither a columnstore index nor a table with one") }
            .raise();
    }
    found.into_iter().filter(|(.., is_usable)| *is_usable).map(|(index, table, _)| (index, table)).collect()
}

/// Calls `visit` with each heap and its locked index. The caller must own the relation.
fn for_each_index(relation: RegClass, function: &str, lock: LockMode, mut visit: impl FnMut(Rel, OpenRel)) {
    server::require_owner_of(relation.0);
    whole_table::require(relation.0, function);
    for (index, table) in indexes_of(relation.0) {
        let table = OpenRel::owned(table, LockMode::AccessShare);
        let index = OpenRel::index(index, lock);
        let is_readable = table.rel().is_logged() || !server::in_recovery();
        if is_readable && table.rel().is_heap() && am::is_columnstore(index.rel()) && index.rel().is_valid_index() {
            visit(table.rel(), index);
        }
    }
}

#[pg_extern(sql = "
CREATE FUNCTION orochi.columnstore_status(relation regclass)
    RETURNS TABLE (index_name regclass, table_name regclass, coverage double precision, blocks bigint, covered_blocks bigint,
        refreshable_blocks bigint, unvacuumed_blocks bigint, index_bytes bigint)
    LANGUAGE c VOLATILE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'columnstore_status_wrapper';
COMMENT ON FUNCTION orochi.columnstore_status(regclass) IS 'how much of its table each columnstore index covers';
")]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn columnstore_status(
    relation: RegClass,
) -> TableIterator<
    'static,
    (
        name!(index_name, Oid),
        name!(table_name, Oid),
        name!(coverage, f64),
        name!(blocks, i64),
        name!(covered_blocks, i64),
        name!(refreshable_blocks, i64),
        name!(unvacuumed_blocks, i64),
        name!(index_bytes, i64),
    ),
> {
    let mut rows = Vec::new();
    for_each_index(relation, "columnstore_status", LockMode::AccessShare, |table, index| {
        let index = index.rel();
        let coverage = Coverage::exact(table, index).or_raise();
        rows.push((
            index.oid(),
            table.oid(),
            coverage.share(),
            coverage.blocks as i64,
            coverage.covered as i64,
            coverage.refreshable as i64,
            coverage.unvacuumed as i64,
            i64::from(index.physical_blocks()) * i64::from(pg_sys::BLCKSZ),
        ));
    });
    TableIterator::new(rows)
}

#[pg_extern(sql = "
CREATE FUNCTION orochi.columnstore_refresh(relation regclass) RETURNS bigint
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'columnstore_refresh_wrapper';
COMMENT ON FUNCTION orochi.columnstore_refresh(regclass) IS 'adds all vacuumed blocks to columnstore indexes, and returns the number of refreshed segments';
")]
fn columnstore_refresh(relation: RegClass) -> i64 {
    server::forbid_if_read_only(c"orochi.columnstore_refresh()");
    let mut segments = 0;
    for_each_index(relation, "columnstore_refresh", LockMode::ShareUpdateExclusive, |table, index| {
        if refresh::is_possible(table) {
            segments += refresh_all(table, index.rel()).or_raise();
        }
    });
    segments
}

fn refresh_all(table: Rel, index: Rel) -> Result<i64, OrochiError> {
    let (directory, heap_blocks) = (Directory::of(index), block_set::used_blocks(table));
    let mut refresher = Refresher::new(table, directory, heap_blocks)?;
    let mut refreshed = 0;
    let mut skipped = 0;
    for number in 0..block_set::segment_count(heap_blocks) {
        check_for_interrupts();
        let mut segment = Segment::read(table, directory, number, heap_blocks)?;
        segment.update_backoff(directory)?;
        if segment.refreshable_blocks() == 0 {
            continue;
        }
        if refresher.can_refresh(&segment) {
            refresher.refresh(&segment)?;
            refreshed += 1;
        } else {
            skipped += 1;
        }
    }
    if skipped > 0 {
        let name = index.name();
        notice!(
            "skipping {skipped} segments of index \"{name}\", because a transaction is older than their last refresh"
        );
    }
    if refreshed > 0 {
        table.invalidate();
    }
    Ok(refreshed)
}

#[pg_extern(sql = "
CREATE FUNCTION orochi.columnstore_check(relation regclass) RETURNS TABLE (index_name regclass, block bigint, problem text)
    LANGUAGE c VOLATILE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'columnstore_check_wrapper';
COMMENT ON FUNCTION orochi.columnstore_check(regclass) IS 'compares columnstore indexes with their tables, and returns the blocks that differ';
")]
fn columnstore_check(
    relation: RegClass,
) -> TableIterator<'static, (name!(index_name, Oid), name!(block, i64), name!(problem, String))> {
    let snapshot = Snap::active().ok_or_else(|| OrochiError::Internal("no active snapshot".into())).or_raise();
    let mut rows = Vec::new();
    for_each_index(relation, "columnstore_check", LockMode::AccessShare, |table, index| {
        let oid = index.rel().oid();
        if refresh::is_possible(table) {
            let findings = check::compare(table, &Store::of_index(table, index), snapshot).or_raise();
            rows.extend(findings.into_iter().map(|finding| (oid, i64::from(finding.block), finding.problem)));
        }
    });
    TableIterator::new(rows)
}
