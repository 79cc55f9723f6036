//! The write path into the row store and stripes (docs/internals/storage.md, "Writing").

pub mod insert;
pub mod options;
pub mod ordering;
pub mod pressure;
pub mod reservation;
pub mod route;
pub mod row_values;
pub mod stripe_builder;
pub mod write_buffer;
