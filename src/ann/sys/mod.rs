//! The parts of the vector indexes that work on PostgreSQL's structures: the callbacks ([`access_method`]), and what a scan needs from the
//! executor ([`scan_node`], [`include`], [`recheck`], [`restart`]).

pub(super) mod access_method;
pub(super) mod include;
pub(super) mod recheck;
pub mod restart;
pub(super) mod scan_node;
