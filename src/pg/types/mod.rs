//! Data types and their representations.

pub mod encoding;
pub mod exact_text;
pub mod jsonb;
pub mod regclass;
pub mod time_zone;
pub mod varlena;
pub mod wire;
