//! What a node does for a coordinator's write, besides executing fragments.

pub(super) mod cascade;
pub(in crate::cluster) mod control;
pub(super) mod moved_rows;
pub(super) mod replay;
pub(super) mod scope;
pub(super) mod statement_triggers;
