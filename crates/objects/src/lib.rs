//! The S3 client of the object store worker.
//!
//! [`serve::Server`] is its only entry point. Nothing public is async, so the futures of tokio and the AWS SDK are
//! compiled here, at a lower optimization level than the extension.
//!
//! - [`config`]: the configuration. [`fault`]: errors. [`message`]: the protocol that backends speak.
//! - `client`, `credentials`, `retry`: requests to S3. [`self_test`]: the health check. [`outage`]: outage detection.
//! - [`blob`]: how cold stripes map to objects. [`cache`]: the shared read cache, with prefetching.
//! - `read_ahead`: concurrent downloads for imports and pipelines.

#![forbid(unsafe_code)]

pub mod blob;
pub mod cache;
mod client;
pub mod config;
mod credentials;
pub mod fault;
pub mod message;
pub mod outage;
mod read_ahead;
mod retry;
pub mod self_test;
pub mod serve;

pub use client::Object;
