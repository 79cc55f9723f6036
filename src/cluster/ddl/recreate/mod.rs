//! Deparses tables and other objects into DDL, to create them on another node or to compare them.

pub mod attachments;
pub mod canonical;
pub mod definitions;
pub mod grantors;
pub mod table_ddl;
