//! `orochi.vector_index_recall`: runs the measurement in `recall.sql` for each leaf index, as its owner.

use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::Scoped;
use crate::pg::types::regclass::RegClass;
use crate::pg::{OidExt, pg_sys, server, spi};
use pgrx::prelude::*;
use std::cell::Cell;

/// Upper bound of `k` and of `samples`.
const LIMIT: i32 = 1000;

thread_local! {
    /// The index being measured. The planner sees no other index of its table.
    static MEASURED: Cell<Oid> = const { Cell::new(Oid::INVALID) };
}

#[inline]
pub fn is_measuring() -> bool {
    MEASURED.get().is_valid()
}

/// # Safety
/// `rel` must be the argument of `get_relation_info_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn hide_other_indexes(rel: *mut pg_sys::RelOptInfo) {
    // SAFETY: `indexlist` holds IndexOptInfos, and this hook exists to edit it.
    unsafe {
        let indexes = pointers::<pg_sys::IndexOptInfo>((*rel).indexlist);
        if let Some(measured) = indexes.into_iter().find(|index| (**index).indexoid == MEASURED.get()) {
            (*rel).indexlist = list([measured]);
        }
    }
}

fn lookup<T: FromDatum + IntoDatum>(query: &str, index: Oid) -> Option<T> {
    server::with_system_names(|| spi::one(query, &[index.into()]))
}

/// The owner of a vector index, whose privileges the current user must have.
fn checked_owner(index: Oid) -> Oid {
    let name = lookup::<String>("SELECT relname::text FROM pg_class WHERE oid = $1", index);
    let name = name.ok_or(OrochiError::NoSuchRelation { oid: index }).or_raise();
    let query = "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE c.oid = $1 AND amname IN ('hnsw', 'ivfflat')";
    match lookup(query, index) {
        None => Err(OrochiError::WrongObject { what: format!("\"{name}\" is not an hnsw or ivfflat index") }),
        Some(false) => Err(OrochiError::Forbidden { what: format!("must be owner of index {name}") }),
        Some(true) => lookup("SELECT relowner FROM pg_class WHERE oid = $1", index)
            .ok_or(OrochiError::NoSuchRelation { oid: index }),
    }
    .or_raise()
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the signature")]
fn vector_index_recall(
    index: RegClass,
    k: i32,
    samples: i32,
) -> TableIterator<
    'static,
    (
        name!(index_name, RegClass),
        name!(queries, i32),
        name!(recall, f64),
        name!(min_recall, f64),
        name!(index_ms, f64),
        name!(exact_ms, f64),
    ),
> {
    for (argument, value) in [("k", k), ("samples", samples)] {
        if !(1..=LIMIT).contains(&value) {
            let hint = format!("Use a value between 1 and {LIMIT}.");
            OrochiError::InvalidOption { what: format!("{argument} is out of range: {value}"), hint }.raise();
        }
    }
    checked_owner(index.0);
    crate::pg::catalog::whole_table::require(index.0, "vector_index_recall");
    let leaves = "SELECT array_agg(oid ORDER BY oid) FROM pg_class WHERE relkind = 'i' AND oid IN (SELECT $1 UNION SELECT relid::oid FROM pg_partition_tree($1))";
    let sample = format!("SELECT orochi_internal.sample_recall($1, {k}, {samples})");
    let measure = |leaf: Oid| {
        let _only = Scoped::set(&MEASURED, leaf);
        // Index expressions are the owner's code, which must not run with a superuser's privileges.
        let figures: Vec<f64> = server::as_user(checked_owner(leaf), || lookup(&sample, leaf))?;
        let [queries, recall, min_recall, index_ms, exact_ms] = *figures.first_chunk()?;
        Some((RegClass(leaf), queries as i32, recall, min_recall, index_ms, exact_ms))
    };
    let leaves: Vec<Oid> = lookup(leaves, index.0).unwrap_or_default();
    TableIterator::new(leaves.into_iter().filter_map(measure).collect::<Vec<_>>())
}
