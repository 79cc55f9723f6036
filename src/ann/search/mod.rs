//! The part of a nearest-neighbour index scan that `hnsw` and `ivfflat` share.
//!
//! An access method implements [`Search`], which produces candidates in rounds. [`ranking`] turns them into rows sorted by
//! exact distance, [`scan`] connects that to the executor, and [`cost`] describes it to the planner.

mod cost;
mod radius;
mod ranking;
mod scan;
pub mod settings;

pub use super::sys::include::{Filter, Include};
pub use super::sys::scan_node::{is_in_use, register_scans};
pub use cost::{Effort, Work};
pub use ranking::{Candidate, Scope};
pub use scan::Scan;
pub use settings::Mode;

use crate::pg::Rel;

/// A resumable search of one index for one query vector.
pub trait Search: Sized {
    /// A complete scan that has enough rows goes on while each round finds a nearer one, for up to this many rounds.
    const EXTRA_ROUNDS: usize = 0;

    /// `query` is the detoasted payload of the query vector, or `None` for NULL.
    fn start(index: Rel<'static>, query: Option<&[u8]>) -> Self;

    /// The access method's `iterative_scan` setting.
    fn mode() -> Mode;

    /// Appends the next round's candidates that pass `filter`; no row may appear twice. False if this was the last round.
    fn advance(&mut self, scope: Scope, filter: &mut Filter, out: &mut Vec<Candidate>) -> bool;

    /// Whether a setting excludes part of the index even from a complete scan.
    fn is_capped(&self) -> bool {
        false
    }

    /// The expected work with the current settings, for an index of `tuples` rows.
    fn effort(index: Rel, tuples: f64) -> Effort;
}
