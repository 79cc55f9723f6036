//! The function manager: call frames and aggregate states.

pub mod call;
pub mod call_frame;
pub mod call_site;
pub mod diversion;
pub mod export;
pub mod frame;
pub mod function;
pub mod internal;
mod result_receiver;
