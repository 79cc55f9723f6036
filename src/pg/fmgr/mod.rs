//! The function manager: call frames and aggregate states.

pub mod aggregate_state;
pub mod call;
pub mod call_site;
pub mod call_frame;
pub mod frame;
pub mod function;
mod result_receiver;
pub mod export;
pub mod internal;
