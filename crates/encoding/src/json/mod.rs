//! Shredding: stores the frequent paths of a `jsonb` column as typed subcolumns of its stripe.
//!
//! Values are moved, not copied. The column itself keeps the *residual* documents, in which each moved value is replaced by the number
//! of its subcolumn. Documents with the same keys thus have equal residuals, which a dictionary stores once.
//!
//! ```text
//! {"id": 7, "user": {"name": "Ann"}, "rare": 1}  =  {"id": #0, "user": {"name": #1}, "rare": 1}  +  #0: 7  +  #1: Ann
//! ```

mod assemble;
mod format;
mod frequent_paths;
pub(crate) mod shred;
mod subcolumn;

pub use assemble::{assemble, merge};
pub use format::{Container, Json, Type};
pub use subcolumn::{KeyPath, Subcolumn, ValueKind};

/// The most keys in the path of a subcolumn.
const MAX_DEPTH: usize = 12;
/// The most subcolumns in a stripe.
pub(crate) const MAX_SUBCOLUMNS: usize = 1024;
/// A larger vector keeps its documents whole.
const MAX_SHREDDED_BYTES: usize = 16 << 20;
