//! The callbacks of the access method.

use super::lists::Lists;
use super::scan::ListSearch;
use super::{build, vacuum};
use crate::ann::search;
use crate::pg::Rel;
use crate::pg::index::build_scan::Row;
use crate::pg::index::reloptions;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{Datum, IndexInfo, IndexUniqueCheck, ItemPointer, Relation, bytea};
use pgrx::datum::Internal;
use pgrx::prelude::*;

#[pg_extern(sql = false)]
fn ivfflat_handler() -> Internal {
    let mut routine = search::routine::<ListSearch>();
    routine.ambuild = Some(build::build);
    routine.ambuildempty = Some(build::build_empty);
    routine.ambuildphasename = Some(build::phase_name);
    routine.aminsert = Some(insert);
    routine.ambulkdelete = Some(vacuum::bulk_delete);
    routine.amoptions = Some(options);
    Internal::from(Some(Datum::from(routine.into_pg())))
}

/// `aminsert`.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn insert(
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    tid: ItemPointer,
    _table: Relation,
    _check: IndexUniqueCheck::Type,
    _unchanged: bool,
    _info: *mut IndexInfo,
) -> bool {
    // SAFETY: the executor passes an open index and one value per index column.
    unsafe {
        if let Some(row) = Row::new(index, tid, values, nulls) {
            let _scratch = ScratchContext::enter();
            super::insert::insert(&Lists::open(Rel::new(index)), &row);
        }
    }
    false
}

/// `amoptions`.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn options(given: Datum, validate: bool) -> *mut bytea {
    // SAFETY: `given` is the option array that PostgreSQL passes to this callback.
    unsafe { reloptions::parse(given, validate, &build::OPTIONS) }
}
