//! The parts of Parquet export that read PostgreSQL's datums.

pub mod shredder;
