//! The access method's handler function and entry points.

use super::{build, insert, scan, vacuum};
use crate::ann::search;
use crate::ann::sys::access_method::{self, AccessMethod};
use crate::pg::Rel;
use crate::pg::access::tid::Tid;
use crate::pg::index::build_scan::{Build, Row};
use crate::pg::index::reloptions::IntOption;
use crate::pg::index::vacuum::Removed;
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::ffi::CStr;

#[pg_extern(sql = false)]
fn ivfflat_handler() -> Internal {
    access_method::routine::<IvfFlat>()
}

struct IvfFlat;

impl AccessMethod for IvfFlat {
    type Scan = search::Scan<scan::ListSearch>;
    const OPTIONS: &[IntOption] = &build::OPTIONS;
    const BUILD_PHASES: &[&CStr] = &build::PHASES;

    fn build(build: &Build) -> (f64, u64) {
        build::build(build)
    }

    fn build_empty(index: Rel) {
        build::build_empty(index);
    }

    fn insert(index: Rel, row: &Row) {
        insert::insert(index, row);
    }

    fn bulk_delete(index: Rel, is_dead: impl Fn(Tid) -> bool) -> Removed {
        vacuum::bulk_delete(index, |tid| is_dead(tid.into()))
    }
}
