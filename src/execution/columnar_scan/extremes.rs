//! Prunes the stripes and vectors that cannot change any `min` or `max` that an aggregation has found so far.

use super::summary::Bound;
use crate::columnar::store::Store;
use crate::columnar::stripe::OpenStripe;
use crate::pg::error::OrochiError;
use orochi_encoding::Zone;
use std::cell::Cell;
use std::rc::Rc;

/// The minimum or maximum of a scan's column.
pub struct Extreme {
    pub column: usize,
    pub bound: Bound,
    /// The keys that enclose its current value.
    pub current: Rc<Cell<Option<Zone>>>,
}

impl Extreme {
    /// Whether the stripe, or one vector of it, may have a better value.
    pub fn may_change(&self, store: &Store, stripe: &OpenStripe, vector: Option<usize>) -> Result<bool, OrochiError> {
        let entry = stripe.footer().columns().get(self.column);
        let Some(entry) = entry.filter(|entry| entry.column_type.order == self.bound.order) else { return Ok(true) };
        match vector {
            _ if self.is_final_for(entry.zone) => Ok(false),
            None => Ok(true),
            Some(vector) => {
                let directory = stripe.directory(store, self.column)?;
                Ok(!self.is_final_for(directory.entries().get(vector).and_then(|entry| entry.zone)))
            }
        }
    }

    fn is_final_for(&self, zone: Option<Zone>) -> bool {
        let Some((zone, current)) = zone.zip(self.current.get()) else { return false };
        let (best, is_worse) =
            if self.bound.greatest { (zone.max, zone.max < current.min) } else { (zone.min, zone.min > current.max) };
        is_worse || self.bound.word(best).is_some_and(|best| Some(best) == self.bound.word(current.min))
    }
}
