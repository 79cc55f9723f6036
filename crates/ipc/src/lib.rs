//! The Unix-socket transport between backends and the Raft, object store and HTTP workers.
//!
//! A frame has two little-endian 32-bit lengths, a serialized *header*, and raw *data*. The data is written from the sender's buffer and read into the
//! receiver's, without intermediate copies. Both ends run the same library, so the format has no version.
//!
//! Backends use the synchronous [`Client`]. Workers use [`server`] on a tokio thread.

mod client;
mod frame;
pub mod server;
#[cfg(test)]
mod tests;

pub use client::{Client, Timeout, Wait, until};
pub use frame::{Frame, Lengths, SizeLimits};
