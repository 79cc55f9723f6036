//! A consumer plans its statement when the rows have arrived, so it knows their number and can sample them. Without a count of
//! distinct values, PostgreSQL would avoid hashing them.

use super::spool::Position;
use super::sql::exchange_of;
use super::store::{self, Store};
use crate::pg::catalog::statistic::{self, Scalars, Subject, Summary};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, Ref, child, items, set};
use crate::pg::pg_sys::{self, Datum, Oid, RangeTblEntry};
use pgrx::{Internal, pg_extern};
use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

pub use store::is_any as may_concern;

const SAMPLE_ROWS: usize = 10_000;
/// As for ANALYZE: above this fraction of the rows, the distinct values grow with the rows.
const PROPORTIONAL: f64 = 0.1;

fn store_of(call: NodeRef) -> Option<Rc<RefCell<Store>>> {
    store::find(exchange_of(call, "exchange_rows")?).ok()
}

#[pg_extern(sql = false)]
fn exchange_rows_support(request: Internal) -> Internal {
    let estimate = |argument: Datum| {
        // SAFETY: the planner passes a support function a request node, which it may fill in.
        let request = unsafe { NodeRef::new(argument.cast_mut_ptr::<()>()) }?.cast::<pg_sys::SupportRequestRows>()?;
        set!(request, rows = store_of(child!(request.node)?)?.borrow().incoming.rows as f64);
        Some(argument)
    };
    Some(request.unwrap().and_then(estimate).unwrap_or(Datum::null())).into()
}

/// Returns false for other functions.
///
/// # Safety
/// The arguments must be those of `get_relation_stats_hook`, for a function in FROM.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn describe_column(
    entry: *mut RangeTblEntry,
    attribute: i16,
    variable: *mut pg_sys::VariableStatData,
) -> bool {
    // SAFETY: the entry belongs to the query that is being planned.
    let entry = unsafe { Ref::of(entry) };
    let Some(function) = items!(entry.functions, RangeTblFunction).next().filter(|_| attribute > 0) else {
        return false;
    };
    let Some(store) = child!(function.funcexpr).and_then(store_of) else { return false };
    let store = &mut *store.borrow_mut();
    if !store.statistics.contains_key(&attribute) {
        let scalars = sample(store, attribute as usize - 1, function.funccolcount as usize).or_raise();
        store.statistics.insert(attribute, scalars);
    }
    let none = Oid::INVALID;
    let subject = Subject { relation: none, attribute, type_oid: none, collation: none };
    // SAFETY: `variable` is the hook's output. The row has no value slots, and the planner frees it through `freefunc`.
    unsafe {
        (*variable).statsTuple = Summary::form(subject, &store.statistics[&attribute], &[]).copy();
        (*variable).freefunc = Some(statistic::free);
    }
    true
}

fn sample(store: &mut Store, column: usize, columns: usize) -> Result<Scalars, OrochiError> {
    let (mut hashes, mut rows, mut nulls) = (HashSet::new(), 0, 0u32);
    let mut position = Position::default();
    while rows < SAMPLE_ROWS
        && let Some((_, batch)) = store.incoming.read(&mut position)?
    {
        for value in batch.values().skip(column).step_by(columns).take(SAMPLE_ROWS - rows) {
            hashes.extend(value.map(|value| BuildHasherDefault::<DefaultHasher>::new().hash_one(value)));
            (rows, nulls) = (rows + 1, nulls + u32::from(value.is_none()));
        }
    }
    let (rows, count) = (rows.max(1) as f64, hashes.len() as f64);
    let distinct = if count > PROPORTIONAL * rows { -count / rows } else { count };
    Ok(Scalars { null_fraction: f64::from(nulls) / rows, width: 0, distinct })
}
