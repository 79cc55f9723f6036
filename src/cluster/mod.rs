//! Sharding: several servers that form one distributed database.
//!
//! A distributed table is hash-partitioned. A shard is a partition, attached only on the node that holds it. Every node
//! has the parent table, so the same SQL addresses the local shards of any node.
//!
//! | Folder | Subject |
//! |---|---|
//! | [`metadata`] | Which nodes, tables and shards exist, and where; settings |
//! | [`planner`] | Which nodes run which part of a statement, and the SQL that they get |
//! | [`executor`] | The plan nodes that read and write other nodes |
//! | [`ddl`] | Distributing tables, DDL propagation, dumps, publications |
//! | [`sequences`] | Sequences that all nodes use |
//! | [`session`] | Advisory locks, notifications and other state that PostgreSQL scopes to one server |
//! | [`transaction`] | Two-phase commit, snapshots, deadlock detection |
//! | [`transport`] | The coordinator's connections to other nodes |
//! | [`participant`] | The backend at the far end of such a connection |
//! | [`moves`] | Shard moves, splits and the rebalancer |
//! | [`load`] | Statistics of statements, shards and tenants |
//! | [`membership`] | Raft; adding, removing and readmitting nodes |
//! | [`failover`] | Standbys, promotion and fencing |
//! | [`health`] | `orochi.health()` across all servers |
//! | [`sys`] | The parts that work on PostgreSQL's structures |

use executor::write;
use failover::fence;
use metadata::{definition, map, placement, removal};
use planner::{router, statistics};
use transaction::{commit_order, deadlock};

pub mod ddl;
pub mod executor;
pub mod failover;
mod health;
pub mod load;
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
    load::register();
    moves::register();
    membership::register();
    health::register();
}
