//! What a node does for a coordinator's write, besides executing fragments.

pub mod cascade;
pub mod control;
pub mod replay;
pub mod scope;
pub mod statement_triggers;
