//! Data types and their representations.

pub mod array;
pub mod assignment_casts;
pub mod calendar;
pub mod containers;
pub mod date_order;
pub mod datum;
pub mod encoding;
pub mod exact_text;
pub mod interval_syntax;
pub mod interval_value;
pub mod jsonb;
pub mod numeric_value;
pub mod range;
pub mod regclass;
pub mod text_functions;
pub mod text_io;
pub mod time_zone;
pub mod varlena;
pub mod wire;
pub mod zone_rules;

/// PostgreSQL's epoch, 2000-01-01, in seconds since the Unix epoch.
pub const POSTGRES_EPOCH_SECONDS: i64 = 946_684_800;
