//! The write path into the row store and stripes (docs/internals/storage.md, "Writing").

pub mod insert;
pub mod options;
pub(super) mod ordering;
pub(super) mod pressure;
pub(super) mod reservation;
pub(super) mod route;
pub(super) mod row_values;
pub mod stripe_builder;
pub mod write_buffer;
