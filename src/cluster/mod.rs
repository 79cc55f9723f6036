//! Several servers that are one database.
//!
//! A distributed table is one that is partitioned by hash, and a shard is a partition, which is attached only on the node that holds it; every
//! node has the table itself. So a statement for a part of the table is the same SQL text on every node.
//!
//! - [`map`]: nodes, and which of them holds which shards. [`definition`]: what a table says of itself.
//! - [`part`]: how a statement says that it asks for what a node has, not for the whole table.
//! - [`shippable`]: what other nodes can evaluate. [`deparse`]: its SQL. [`shard_pruning`]: which nodes get it.
//! - [`parameters`], [`codec`]: values between nodes.
//! - [`read`]: what a distributed table is to a query.
//! - [`tables`]: making tables distributed, and what is known of them.
//! - [`placement`]: checks that a statement sees all of the shards that it should.
//! - [`moves`]: online shard moves and the rebalancer.
//! - [`write`]: statements that write.
//! - [`connection`]: connections to other nodes, in the session's transaction. [`transaction`]: how that is committed on all of them.
//! - [`snapshot`]: how queries see all of such a transaction, or nothing of it.
//! - [`raft`]: how the nodes agree on the map, and who may ask for a change. [`fence`]: stops a superseded primary.
//! - [`deadlock`], [`waits`]: sessions that wait for each other on different nodes.

mod codec;
pub mod connection;
pub mod deadlock;
pub mod definition;
mod deparse;
pub mod fence;
pub mod map;
pub mod moves;
mod parameters;
pub mod part;
pub mod placement;
pub mod raft;
pub mod read;
pub mod settings;
mod shard_pruning;
mod shippable;
pub mod snapshot;
pub mod tables;
pub mod transaction;
pub mod unseen;
pub mod waits;
pub mod write;

/// Registers what every process needs. Once, in `_PG_init`.
pub fn init() {
    crate::pg::server::shmem::register(&map::AREA);
    transaction::register();
    fence::register();
    deadlock::register();
    definition::register();
    connection::register();
    read::register();
    write::register();
    tables::register();
    moves::register();
    raft::register();
}
