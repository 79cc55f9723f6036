//! Sharding: several servers that form one distributed database.
//!
//! A distributed table is hash-partitioned. A shard is a partition, attached only on the node that holds it. Every node
//! has the parent table, so the same SQL addresses the local shards of any node.
//!
//! - [`map`]: nodes and shard placements. [`definition`]: distribution metadata of tables.
//! - [`part`]: aliases that restrict a table reference to the local shards.
//! - [`shippable`]: which expressions can be pushed down. [`deparse`]: their SQL. [`shard_pruning`]: which nodes
//!   receive it.
//! - [`function_effects`]: the tables and settings that user functions may use.
//! - [`parameters`], [`codec`]: serialization of values.
//! - [`router`]: statements and calls for one node.
//! - [`read`]: the distributed planner and executor. [`write`]: distributed DML.
//! - [`colocation`]: proves that a node has the rows for a query. [`exchange`]: broadcasts and repartitions rows for joins.
//! - [`tables`]: table distribution and DDL propagation.
//! - [`placement`]: checks that a statement sees all of the shards that it should.
//! - [`moves`]: online shard moves and the rebalancer.
//! - [`connection`]: connections to other nodes. [`transaction`]: two-phase commit. [`snapshot`]: consistent reads
//!   across nodes.
//! - [`session`]: redirected built-in functions, advisory locks and notifications.
//! - [`sequence_home`]: the node with a sequence's counter. [`sequence_values`]: `currval` and `lastval`.
//! - [`raft`]: consensus on the map, and membership changes. [`fence`]: stops a superseded primary.
//! - [`statistics`]: planner statistics of unsharded tables.
//! - [`stream`]: the rows that each node publishes.
//! - [`removal`]: stops writes on a removed node.
//! - [`deadlock`], [`waits`]: distributed deadlock detection.
//! - [`hosted`]: access to the jobs and pipelines of other nodes.
//! - [`health`]: extends `orochi.health()` to all servers.

use executor::write;
use failover::fence;
use metadata::{definition, map, placement, removal};
use planner::{router, statistics};
use transaction::{commit_order, deadlock};

pub mod ddl;
pub mod executor;
pub mod failover;
mod health;
pub mod membership;
pub mod metadata;
pub mod moves;
pub mod participant;
pub mod planner;
pub mod sequences;
pub mod session;
pub mod sys;
pub mod transaction;
pub mod transport;

/// Registers what every process needs. Once, in `_PG_init`.
pub fn init() {
    crate::pg::server::shmem::register(&map::AREA);
    crate::pg::server::shmem::register(&statistics::worker::AREA);
    commit_order::register();
    transaction::register();
    fence::register();
    removal::register();
    placement::subscriptions::register();
    deadlock::register();
    definition::register();
    transport::register();
    session::register();
    router::delegation::register();
    planner::register();
    write::register();
    ddl::register();
    moves::register();
    membership::register();
    health::register();
}
