//! Deparses tables and other objects into DDL, to create them on another node or to compare them.

pub(super) mod attachments;
pub(in crate::cluster) mod canonical;
pub mod definitions;
pub(super) mod grantors;
pub(super) mod table_ddl;
