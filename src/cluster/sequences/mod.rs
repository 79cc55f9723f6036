//! Sequences that all nodes use: either their copies are interleaved, or one node has the only counter.
//!
//! - [`ddl`]: shares a sequence, and follows changes to it. [`home`]: the node with the counter.
//! - [`calls`]: `nextval` and the other functions. [`values`]: the state behind `currval` and `lastval`.

pub mod calls;
pub mod ddl;
pub(super) mod home;
pub(super) mod values;
