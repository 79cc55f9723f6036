//! The access method's handler function.

use super::options::CHOICES;
use super::{build, insert, scan, vacuum};
use crate::ann::search;
use crate::pg::index::reloptions;
use crate::pg::pg_sys::{Datum, bytea};
use pgrx::datum::Internal;
use pgrx::prelude::*;

#[pg_extern(sql = false)]
fn hnsw_handler() -> Internal {
    let mut routine = search::routine::<scan::Scan>();
    routine.ambuild = Some(build::build);
    routine.ambuildempty = Some(build::build_empty);
    routine.ambuildphasename = Some(build::phase_name);
    routine.aminsert = Some(insert::insert);
    routine.ambulkdelete = Some(vacuum::bulk_delete);
    routine.amoptions = Some(options);
    Internal::from(Some(Datum::from(routine.into_pg())))
}

/// `amoptions`.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn options(given: Datum, validate: bool) -> *mut bytea {
    // SAFETY: these are the arguments of `amoptions`.
    unsafe { reloptions::parse(given, validate, &CHOICES) }
}
