//! The parts of the vector indexes that work on PostgreSQL's structures: the callbacks ([`access_method`]), and what a scan needs from the
//! executor ([`scan_node`], [`include`], [`recheck`], [`restart`]).

pub mod access_method;
pub mod include;
pub mod recheck;
pub mod restart;
pub mod scan_node;
