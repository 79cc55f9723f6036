//! The parts of Parquet export that read PostgreSQL's datums.

pub(super) mod shredder;
