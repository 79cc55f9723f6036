//! Settings of distributed tables and connections between nodes, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, text};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::ffi::CString;

static DEFAULT_PART_SCHEMA: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c""));

/// How far a feature reaches that PostgreSQL scopes to one server.
#[derive(Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum Scope {
    #[name = c"cluster"]
    Cluster,
    #[name = c"node"]
    Node,
}

/// Valid shard counts.
pub const SHARD_COUNTS: std::ops::RangeInclusive<i32> = 1..=1024;
/// Enough for a dozen nodes, while multi-shard queries stay cheap to plan.
static DEFAULT_SHARD_COUNT: GucSetting<i32> = GucSetting::<i32>::new(32);
/// 0 derives the limit from `max_connections`.
static MAX_NODE_CONNECTIONS: GucSetting<i32> = GucSetting::<i32>::new(0);
/// On, because a new participant costs far more than a short transaction.
static ENABLE_CONNECTION_HANDOVER: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Off, because a reader at REPEATABLE READ must not fail.
static LAZY_SNAPSHOTS: GucSetting<bool> = GucSetting::<bool>::new(false);
/// On, because correct results matter more than two round trips.
static CONSISTENT_READS: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Off, because it adds three round trips to each multi-node query.
static STANDBY_READS: GucSetting<bool> = GucSetting::<bool>::new(false);
static ENABLE_DDL_PROPAGATION: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENABLE_EXCHANGE: GucSetting<bool> = GucSetting::<bool>::new(true);
/// Off, because an incomplete dump goes unnoticed until it is restored.
static DUMP_OWN_SHARDS: GucSetting<bool> = GucSetting::<bool>::new(false);
/// Migration tools and job queues assume one lock space.
static ADVISORY_LOCK_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// A table on all nodes can refer to a large object.
static LARGE_OBJECT_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// Clients may connect to any node.
static JOB_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// A listener cannot know through which node a sender is connected.
static NOTIFY_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// Rows that store them can be read through any node.
static IDENTIFIER_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
static READ_SCOPE: GucSetting<Scope> = GucSetting::<Scope>::new(Scope::Cluster);
/// Twice the time after which a subscriber reconnects.
static CONSUMER_TIMEOUT: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static IGNORED_SLOTS: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
/// Off, because subscriptions silently skip the changes of a table that they do not know.
static DISTRIBUTE_PUBLISHED_ROWS: GucSetting<bool> = GucSetting::<bool>::new(false);

fn define_for_publications() {
    crate::pg::server::define_enum(
        (
            c"orochi.read_scope",
            c"Whether a query reads a whole table or only the rows that this node publishes.",
            c"Set it to node for the initial snapshot of a change data capture client.",
        ),
        &READ_SCOPE,
        GucContext::Userset,
        Some(crate::pg::server::guc::reset_plans),
    );
    int(
        text(
            c"orochi.consumer_timeout",
            c"How long a move of published rows waits for logical replication slots to catch up.",
            c"The tables are locked for part of that time.",
        ),
        &CONSUMER_TIMEOUT,
        100..=3_600_000,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_string_guc(
        c"orochi.ignored_slots",
        c"Logical replication slots whose consumers need no distributed or reference table.",
        c"A comma-separated list. Moves do not wait for these slots, and other nodes need no counterpart.",
        &IGNORED_SLOTS,
        GucContext::Suset,
        GucFlags::default(),
    );
    boolean(
        text(
            c"orochi.distribute_published_rows",
            c"Allows distributing a published local table that has rows.",
            c"Stop its writers until the subscriptions of all nodes are refreshed.",
        ),
        &DISTRIBUTE_PUBLISHED_ROWS,
        GucContext::Userset,
    );
}

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    GucRegistry::define_string_guc(
        c"orochi.default_part_schema",
        c"Schema for the chunks and shards of new hypertables and distributed tables.",
        c"If empty, they are in their table's schema.",
        &DEFAULT_PART_SCHEMA,
        GucContext::Userset,
        GucFlags::default(),
    );
    define_for_publications();
    GucRegistry::define_enum_guc(
        c"orochi.identifier_scope",
        c"Whether transaction IDs and stored OIDs must mean the same through all nodes.",
        c"With node, they are those of the node that evaluates them, and no use is refused.",
        &IDENTIFIER_SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.large_object_scope",
        c"Whether a session uses the large objects of all nodes or only those of its own.",
        c"With node, creating one needs no other node, but its OID may not be unique in the cluster.",
        &LARGE_OBJECT_SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.notify_scope",
        c"Whether NOTIFY reaches the listeners of all nodes or only those of the sender's node.",
        c"Set it to node for applications that listen on every node.",
        &NOTIFY_SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.job_scope",
        c"Whether the views and functions of jobs and pipelines cover all nodes or only this one.",
        c"Set it to node to use an ID that several nodes have.",
        &JOB_SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.advisory_lock_scope",
        c"Whether advisory locks exclude sessions on all nodes or on one.",
        c"Node-local locks need no round trip, and stay available while other nodes are down.",
        &ADVISORY_LOCK_SCOPE,
        GucContext::Userset,
        GucFlags::default(),
    );
    boolean(
        text(
            c"orochi.consistent_reads",
            c"Makes queries see the commits of all nodes atomically and in one order.",
            c"When off, each node takes an independent snapshot.",
        ),
        &CONSISTENT_READS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.lazy_snapshots",
            c"Takes a transaction's snapshot only on the nodes of its first query.",
            c"A REPEATABLE READ or SERIALIZABLE transaction that then uses another node may have to be retried.",
        ),
        &LAZY_SNAPSHOTS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.standby_reads",
            c"Runs read-only multi-node queries on the standbys of other nodes.",
            c"Results are the same. A node's primary is used whenever its standby cannot be.",
        ),
        &STANDBY_READS,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_ddl_propagation",
            c"Propagates DDL for schemas, types, functions, views, roles and privileges to all nodes.",
            c"When off, it runs only on the coordinator. DDL on distributed tables is always propagated.",
        ),
        &ENABLE_DDL_PROPAGATION,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_exchange",
            c"Enables broadcast joins, and repartitioning for joins and aggregates.",
            c"When off, the coordinator joins relations that are not co-located, and combines groups that span nodes.",
        ),
        &ENABLE_EXCHANGE,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.dump_own_shards",
            c"Makes pg_dump write only this node's shards.",
            c"When off, pg_dump writes whole distributed tables, or fails if it cannot.",
        ),
        &DUMP_OWN_SHARDS,
        GucContext::Userset,
    );
    int(
        text(
            c"orochi.default_shard_count",
            c"Default shard count of new distributed tables.",
            c"Used when create_distributed_table() is called without shard_count.",
        ),
        &DEFAULT_SHARD_COUNT,
        SHARD_COUNTS,
        GucContext::Userset,
        GucFlags::default(),
    );
    boolean(
        text(
            c"orochi.enable_connection_handover",
            c"Lets sessions pass their connections between nodes to waiting sessions.",
            c"If off on either node, each session opens its own connection.",
        ),
        &ENABLE_CONNECTION_HANDOVER,
        GucContext::Sighup,
    );
    int(
        text(
            c"orochi.max_node_connections",
            c"Maximum number of connections from this server to each other node.",
            c"Further sessions wait. 0 divides up to half of max_connections among the other nodes.",
        ),
        &MAX_NODE_CONNECTIONS,
        0..=10_000,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// `orochi.default_shard_count`.
pub fn default_shard_count() -> i32 {
    DEFAULT_SHARD_COUNT.get()
}

/// `orochi.lazy_snapshots`.
pub fn lazy_snapshots() -> bool {
    LAZY_SNAPSHOTS.get()
}

/// `orochi.standby_reads`.
pub fn standby_reads() -> bool {
    STANDBY_READS.get()
}

/// `orochi.consistent_reads`.
pub fn consistent_reads() -> bool {
    CONSISTENT_READS.get()
}

/// `orochi.enable_ddl_propagation`.
pub fn ddl_propagation() -> bool {
    ENABLE_DDL_PROPAGATION.get()
}

/// `orochi.enable_exchange`.
pub fn exchange() -> bool {
    ENABLE_EXCHANGE.get()
}

/// `orochi.dump_own_shards`.
pub fn dump_own_shards() -> bool {
    DUMP_OWN_SHARDS.get()
}

/// `orochi.enable_connection_handover`.
pub fn enable_connection_handover() -> bool {
    ENABLE_CONNECTION_HANDOVER.get()
}

/// `orochi.max_node_connections`; 0 derives the limit from `max_connections`.
pub fn max_node_connections() -> u32 {
    MAX_NODE_CONNECTIONS.get().unsigned_abs()
}

/// `orochi.advisory_lock_scope`.
pub fn advisory_lock_scope() -> Scope {
    ADVISORY_LOCK_SCOPE.get()
}

/// `orochi.large_object_scope`.
pub fn large_object_scope() -> Scope {
    LARGE_OBJECT_SCOPE.get()
}

/// `orochi.identifier_scope`.
pub fn identifier_scope() -> Scope {
    IDENTIFIER_SCOPE.get()
}

/// `orochi.job_scope`.
pub fn job_scope() -> Scope {
    JOB_SCOPE.get()
}

/// `orochi.notify_scope`.
pub fn notify_scope() -> Scope {
    NOTIFY_SCOPE.get()
}

pub fn read_scope() -> Scope {
    READ_SCOPE.get()
}

pub fn consumer_timeout() -> std::time::Duration {
    crate::pg::server::guc::milliseconds(&CONSUMER_TIMEOUT)
}

pub fn is_ignored_slot(name: &str) -> bool {
    IGNORED_SLOTS.get().is_some_and(|list| list.to_string_lossy().split(',').any(|listed| listed.trim() == name))
}

pub fn distribute_published_rows() -> bool {
    DISTRIBUTE_PUBLISHED_ROWS.get()
}

pub fn default_part_schema() -> Option<String> {
    DEFAULT_PART_SCHEMA.get().map(|name| name.to_string_lossy().into_owned()).filter(|name| !name.is_empty())
}
