//! Callbacks from the aggregation kernels into PostgreSQL.

use crate::pg::catalog::types;
use crate::pg::fmgr::function::Callable;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::types::numeric_value::Numeric;
use crate::pg::{OidExt, check_for_interrupts};
use orochi_kernels::aggregate;
use std::cmp::Ordering;

/// PostgreSQL's functions.
#[derive(Default)]
pub struct Server {
    /// For each aggregate the function that compares its arguments, and the collation, if it needs one.
    pub comparisons: Vec<Option<(Box<Callable>, Oid)>>,
}

impl Server {
    /// The comparison function of a type's default order, set up in the current memory context.
    pub fn comparison(type_oid: Oid, collation: Oid) -> Option<(Box<Callable>, Oid)> {
        Some((Box::new(Callable::lookup(types::comparison_function(type_oid).valid()?)), collation))
    }
}

impl aggregate::Server for Server {
    fn add(&mut self, a: &[u8], b: &[u8]) -> Vec<u8> {
        // SAFETY: the kernels pass whole numerics.
        unsafe { Numeric::from_image(a) + Numeric::from_image(b) }.image().to_vec()
    }

    fn multiply(&mut self, a: &[u8], b: &[u8]) -> Vec<u8> {
        // SAFETY: the kernels pass whole numerics.
        unsafe { Numeric::from_image(a) * Numeric::from_image(b) }.image().to_vec()
    }

    fn check_for_interrupts(&mut self) {
        check_for_interrupts();
    }

    fn order(&mut self, aggregate: usize, a: &[u8], b: &[u8]) -> Ordering {
        let Some(Some((function, collation))) = self.comparisons.get_mut(aggregate) else { return a.cmp(b) };
        // Comparing a batch of long strings can be slow.
        check_for_interrupts();
        // SAFETY: both are values of the aggregate's argument.
        let order = unsafe { function.call(*collation, [pointer(a), pointer(b)]) };
        (order.value() as i32).cmp(&0)
    }
}

/// A datum for the bytes, or for a copy in the current memory context if they are not aligned.
fn pointer(bytes: &[u8]) -> Datum {
    if bytes.as_ptr().align_offset(8) == 0 {
        return Datum::from(bytes.as_ptr());
    }
    copied(bytes)
}

/// An aligned copy in the current memory context.
pub fn copied(bytes: &[u8]) -> Datum {
    Context::current().copy_slice(bytes).into()
}
