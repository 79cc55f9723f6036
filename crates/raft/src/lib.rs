//! Raft consensus on cluster membership, shard placement and failover. Independent of PostgreSQL.
//!
//! - [`state`]: the replicated state and its commands. [`map`], [`peers`]: the parts of it that backends read.
//! - [`server`]: runs a `member`, which answers each [`message`]. `voters`: one vote per machine.
//! - [`failover`]: decisions about standbys and promotion. [`version`]: compatibility between releases.
//! - [`drift`]: settings that would break a failover. [`commit_order`]: commit timestamps.
//! - `log`, `machine`, `network`, [`types`]: openraft's traits. [`runtime`]: tokio, or a simulation in tests.
//! - [`replication`]: the messages that answer entries and carry snapshots.
//!
//! The entry points are neither generic nor async, so openraft and redb are instantiated only in this crate.

#![forbid(unsafe_code)]

pub mod commit_order;
pub mod drift;
pub mod failover;
mod log;
mod machine;
pub mod map;
mod member;
pub mod message;
mod network;
pub mod peers;
pub mod replication;
pub mod runtime;
pub mod server;
pub mod state;
pub mod types;
pub mod version;
mod voters;
