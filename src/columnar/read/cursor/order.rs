//! Reads the stripes and vectors with the lowest or highest values of a column first, so that a Top-N bound prunes the rest.

use crate::columnar::store::Store;
use crate::columnar::stripe::{self, OpenStripe, StripeDescriptor};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Zone;

/// An order by zone maps. It does not sort rows.
#[derive(Clone, Copy)]
pub struct ReadOrder {
    pub column: usize,
    pub descending: bool,
    /// The last stripe comes second.
    pub both_ends: bool,
}

impl ReadOrder {
    fn rank(self, zone: Option<Zone>) -> u64 {
        zone.map_or(u64::MAX, |zone| if self.descending { !zone.max } else { zone.min })
    }

    /// The sort is stable, so the processes of a parallel scan agree on the result.
    pub(super) fn sort_stripes(self, store: &Store, stripes: &mut Vec<StripeDescriptor>) -> Result<(), OrochiError> {
        let mut ranked = Vec::with_capacity(stripes.len());
        for described in stripes.drain(..) {
            check_for_interrupts();
            let stripe = stripe::open_described(store, described)?;
            ranked.push((
                self.rank(stripe.footer().columns().get(self.column).and_then(|column| column.zone)),
                described,
            ));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        if self.both_ends && ranked.len() > 2 {
            ranked[1..].rotate_right(1);
        }
        stripes.extend(ranked.into_iter().map(|(_, described)| described));
        Ok(())
    }

    /// A cold stripe keeps its order, in which it is downloaded.
    pub fn sort_vectors(self, store: &Store, stripe: &OpenStripe, vectors: &mut [u32]) -> Result<(), OrochiError> {
        if vectors.len() > 1 && stripe.meta.cold.is_none() && self.column < stripe.footer().columns().len() {
            let directory = stripe.directory(store, self.column)?;
            vectors.sort_by_key(|vector| {
                self.rank(directory.entries().get(*vector as usize).and_then(|entry| entry.zone))
            });
        }
        Ok(())
    }
}
