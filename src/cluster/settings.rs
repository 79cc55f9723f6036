//! Settings of distributed tables and connections between nodes, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// The numbers of shards that a table may have.
pub const SHARD_COUNTS: std::ops::RangeInclusive<i32> = 1..=1024;
/// Enough to spread over a dozen nodes, and few enough for plans that look at all of them.
static DEFAULT_SHARD_COUNT: GucSetting<i32> = GucSetting::<i32>::new(32);
/// Nodes admit as many sessions as their max_connections say, so that is where the number comes from.
static MAX_NODE_CONNECTIONS: GucSetting<i32> = GucSetting::<i32>::new(0);
/// A wrong sum is worse than a slower one.
static CONSISTENT_READS: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_DDL_PROPAGATION: GucSetting<bool> = GucSetting::<bool>::new(true);
/// A dump that lacks rows is found out when it is needed.
static DUMP_OWN_SHARDS: GucSetting<bool> = GucSetting::<bool>::new(false);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.consistent_reads",
            c"Has queries that read several nodes see all of a distributed transaction or nothing of it.",
            c"When off, each node takes a snapshot of its own when it is asked.",
        ),
        &CONSISTENT_READS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_ddl_propagation",
            c"Has all nodes execute statements about schemas, types, functions, views, roles and rights.",
            c"When off, they are for the node that takes them. Statements about distributed tables are for all in any case.",
        ),
        &ENABLE_DDL_PROPAGATION,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.dump_own_shards",
            c"Lets pg_dump write the shards of this node though others lie elsewhere.",
            c"When off, it fails rather than write a part of a distributed table.",
        ),
        &DUMP_OWN_SHARDS,
        GucContext::Userset,
    );
    int(
        text(
            c"orochi.default_shard_count",
            c"Shards of a new distributed table.",
            c"It counts when create_distributed_table() is called without a number.",
        ),
        &DEFAULT_SHARD_COUNT,
        SHARD_COUNTS,
        GucContext::Userset,
        GucFlags::default(),
    );
    int(
        text(
            c"orochi.max_node_connections",
            c"Connections that sessions of this server have to another node at a time.",
            c"Further sessions wait. 0: the nodes' share of half of max_connections.",
        ),
        &MAX_NODE_CONNECTIONS,
        0..=10_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// `orochi.default_shard_count`: shards of a new distributed table.
pub fn default_shard_count() -> i32 {
    DEFAULT_SHARD_COUNT.get()
}

/// `orochi.consistent_reads`: queries that read several nodes see all of a distributed transaction or nothing of it.
pub fn consistent_reads() -> bool {
    CONSISTENT_READS.get()
}

/// `orochi.enable_ddl_propagation`: all nodes execute statements about what tables use, and who may use it.
pub fn ddl_propagation() -> bool {
    ENABLE_DDL_PROPAGATION.get()
}

/// `orochi.dump_own_shards`: pg_dump may write a part of a distributed table.
pub fn dump_own_shards() -> bool {
    DUMP_OWN_SHARDS.get()
}

/// `orochi.max_node_connections`: connections of sessions to another node; 0 leaves it to what nodes admit.
pub fn max_node_connections() -> u32 {
    MAX_NODE_CONNECTIONS.get().unsigned_abs()
}
