//! Membership changes: `add_node` and `remove_node`, on both the calling server and the remote one.

mod admission;
pub(in crate::cluster) mod large_objects;
pub(in crate::cluster) mod local_objects;
pub(in crate::cluster) mod own_address;

pub use local_objects::move_local_objects;

use super::client;
use super::directory::{Directory, Identity};
use super::groups;
use super::link;
use super::resume::protocol;
use super::state::{Command, Outcome, Refusal};
use super::types::Address;
use super::upgrade::{self, Support};
use super::worker;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::metadata::{definition, removal};
use crate::cluster::sys::client::remote::{Failure, Remote};
use crate::cluster::transport::credentials;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database};
use crate::pg::transaction::subtransaction;
use crate::pg::{check_for_interrupts, spi};
use crate::workers::{EXTENSION, services};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::ffi::CStr;
use std::fs::File;
use std::io::Read;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// How long the cluster may take to take a node in or to let it go.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long another server may take to answer a question.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a running node may take to learn of its removal.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Callbacks for tables when nodes are added or removed. `cluster::ddl` registers them.
pub struct Tables {
    /// Raises an error if a table of a single server cannot be on several nodes.
    pub check: fn(),
    /// Pauses writes to reference tables until the end of the transaction. Takes the joining node if that is already in the map.
    pub pause_writes: fn(Option<NodeId>) -> Result<(), OrochiError>,
    /// Copies the schema and the reference tables to a joining node.
    pub copy_schema: fn(NodeId) -> Result<(), OrochiError>,
    /// Updates this node after it was restored from an older backup. Needs READ COMMITTED, and all nodes.
    pub reconcile: fn() -> Result<(), OrochiError>,
    /// Preserves the sequence positions of a node that is about to be removed.
    pub retire: fn(NodeId) -> Result<(), OrochiError>,
    /// Lets another node publish the reference tables of one that is about to be removed. The flag says that their writers are paused.
    pub hand_over_stream: fn(NodeId, bool) -> Result<(), OrochiError>,
    /// Keeps all nodes from changing tables and creating restore points until the end of the transaction.
    pub hold: fn() -> Result<(), OrochiError>,
}

static TABLES: OnceLock<Tables> = OnceLock::new();

/// Once, in `_PG_init`.
pub fn set_tables(tables: Tables) {
    TABLES.get_or_init(|| tables);
    admission::register();
    local_objects::define_setting();
    own_address::define_setting();
}

pub fn tables() -> Result<&'static Tables, OrochiError> {
    TABLES.get().ok_or_else(|| OrochiError::Internal("the distributed table callbacks are not registered".into()))
}

/// A server's description for the node that is adding it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// Tells whether it is the same server.
    instance: String,
    version: String,
    #[serde(default)]
    support: Support,
    /// The cluster that it belongs to.
    pub cluster: Option<String>,
    pub distributed: i64,
    /// How it reaches the server that asks, or why it does not.
    pub way: Result<Address, String>,
}

pub fn refuse(
    what: String,
    sqlstate: PgSqlErrorCode,
    detail: impl Into<String>,
    hint: Option<&'static str>,
) -> OrochiError {
    OrochiError::OperationFailed { what, sqlstate, detail: detail.into(), hint }
}

fn interrupt() {
    check_for_interrupts();
}

/// Raises an error unless this is a superuser who may change the cluster now.
pub fn require_privileges(command: &'static CStr) -> Result<(), OrochiError> {
    require_superuser()?;
    server::forbid_if_read_only(command);
    if let Some(map) = map::of_server().ok().flatten().filter(|map| database::is_other_than(&map.database)) {
        let detail = format!("This server belongs to a cluster whose distributed database is \"{}\".", map.database);
        let what = "cannot manage the cluster from this database".into();
        return Err(refuse(
            what,
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail,
            Some("Connect to that database."),
        ));
    }
    if crate::pg::server::shmem::is_preloaded() { Ok(()) } else { Err(OrochiError::NotPreloaded) }
}

pub fn require_superuser() -> Result<(), OrochiError> {
    let what = "must be superuser to manage the cluster";
    if server::is_superuser() { Ok(()) } else { Err(OrochiError::Forbidden { what: what.into() }) }
}

pub fn connect(address: &Address, user: &str) -> Result<Remote, Failure> {
    let (port, database) = (address.port.to_string(), database::name(database::current()).unwrap_or_default());
    Remote::connect(&link::parameters(address, &port, &database, user), Instant::now() + RPC_TIMEOUT, interrupt)
}

/// A session on a node as the cluster's superuser, outside this session's transaction.
pub fn connect_to_node(node: &map::Node) -> Result<Remote, OrochiError> {
    let address = Address { host: node.host.clone(), port: node.port };
    connect(&address, &own_identity(&Directory::default())?.user).map_err(|failure| {
        let what = format!("could not connect to node {} at {address}", node.id);
        refuse(
            what,
            PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
            failure.message,
            Some("Check orochi.cluster_health()."),
        )
    })
}

/// Tells two servers from each other, and from copies of themselves.
const INSTANCE: &CStr =
    c"SELECT system_identifier || ' ' || extract(epoch FROM pg_postmaster_start_time()) FROM pg_control_system()";

fn instance() -> Result<String, OrochiError> {
    let found = server::with_system_names(|| spi::execute_one::<String>(&INSTANCE.to_string_lossy(), &[]));
    found.ok_or_else(|| OrochiError::Internal("could not read the system identifier of this server".into()))
}

/// Distributed tables and reference tables of this database.
fn distributed_tables() -> i64 {
    let query = "SELECT count(*) FROM pg_seclabel WHERE provider = $1";
    let provider = definition::PROVIDER.to_string_lossy().into_owned();
    server::with_system_names(|| spi::execute_one(query, &[provider.into()])).unwrap_or(0)
}

/// Describes this server to the node that is adding it, which listens on `port`.
pub fn describe(port: i32) -> Result<Candidate, OrochiError> {
    require_superuser()?;
    let host = server::with_system_names(|| spi::execute_one::<String>("SELECT host(inet_client_addr())", &[]));
    candidate(match (host, u16::try_from(port)) {
        (Some(host), Ok(port)) => own_address::reachable(Address { host, port }),
        _ => Err("an unknown address: the connection does not use TCP/IP".into()),
    })
}

/// The same for a caller that knows its own address.
pub fn describe_to(caller: Address, instance: &str) -> Result<Candidate, OrochiError> {
    let ask = |remote: Remote| remote.query(INSTANCE, &[], Instant::now() + RPC_TIMEOUT);
    candidate(match connect(&caller, &server::user_name()).and_then(ask) {
        Ok(rows) if rows.concat().pop().flatten().as_deref() == Some(instance) => Ok(caller),
        Ok(_) => Err(format!("{caller}: reached a different server")),
        Err(failure) => Err(format!("{caller}: {}", failure.message)),
    })
}

fn candidate(way: Result<Address, String>) -> Result<Candidate, OrochiError> {
    let directory = Directory::default();
    let known =
        || directory.lost().map_or_else(|| directory.identity(), Ok).map_or_else(|e| e.to_string(), |i| i.cluster);
    let cluster = directory.is_member().then(known);
    let version = env!("CARGO_PKG_VERSION").into();
    Ok(Candidate {
        instance: instance()?,
        version,
        support: Support::of_this_server()?,
        cluster,
        distributed: distributed_tables(),
        way,
    })
}

/// Makes this server a member of the cluster that asks for it.
pub fn join(identity: Identity) -> Result<(), OrochiError> {
    require_privileges(c"cluster_join()")?;
    let directory = Directory::default();
    // A number is given once: the cluster does without the member that this server was, which may not have heard of it, or has lost its log.
    let is_over = |known: &Identity| known.cluster == identity.cluster && known.member < identity.member;
    if directory.lost().is_some_and(|known| is_over(&known)) {
        directory.remove().map_err(not_written)?;
    } else if directory.is_member()
        && directory.identity().is_ok_and(|known| is_over(&known))
        // One that has heard of the others may be needed until they have agreed to do without it. They tell it then.
        && client::status(RPC_TIMEOUT)?.voters.is_empty()
    {
        client::leave(RPC_TIMEOUT)?;
        wait_for(Instant::now() + RPC_TIMEOUT, || Ok((!directory.is_member()).then_some(())))?;
    }
    create(identity)?;
    credentials::ensure_role()
}

pub fn not_written(error: std::io::Error) -> OrochiError {
    let what = "could not write the cluster membership files".into();
    refuse(what, PgSqlErrorCode::ERRCODE_IO_ERROR, format!("{error}."), None)
}

pub fn create(identity: Identity) -> Result<(), OrochiError> {
    let directory = Directory::default();
    if !(directory.is_member() && directory.identity().is_ok_and(|known| known == identity)) {
        directory.create(identity).map_err(not_written)?;
    }
    services::ensure(worker::NAME);
    Ok(())
}

/// Asks the server that is to be added about itself, and refuses what cannot become a node.
pub fn examine(remote: &Remote, address: &Address) -> Result<Candidate, OrochiError> {
    use PgSqlErrorCode::*;
    let what = || format!("could not add the server at {address}");
    let refuse = |detail: String, hint| refuse(what(), ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint);
    let until = Instant::now() + RPC_TIMEOUT;
    let failed = |failure: Failure| refuse(format!("The remote server reported: {}.", failure.message), None);
    let query = c"SELECT extversion FROM pg_catalog.pg_extension WHERE extname = 'orochi'";
    let database = database::name(database::current()).unwrap_or_default();
    let rows = remote.query(query, &[], until).map_err(failed)?;
    let Some(extension) = rows.concat().pop().flatten() else {
        let hint = Some("Run CREATE EXTENSION orochi in that database on the remote server.");
        return Err(refuse(format!("Extension \"orochi\" is not installed in its database \"{database}\"."), hint));
    };
    let candidate: Candidate = match own_address::declared()? {
        Some(caller) if Version::of_extension(&extension) >= Version::V2 => {
            let request = protocol::Request::Examine { caller, instance: instance()? };
            protocol::call(address, &server::user_name(), &request)?
        }
        declared => {
            let query = c"SELECT orochi_internal.cluster_candidate($1::int)";
            let rows = remote.query(query, &[&server::port().to_string()], until).map_err(failed)?;
            let answer = rows.first().and_then(|row| row.first()?.as_deref()).unwrap_or_default();
            let found: Candidate = serde_json::from_str(answer).map_err(|_| {
                refuse("It has a different version of Orochi.".into(), Some("Install the same version on all servers."))
            })?;
            Candidate { way: found.way.map(|seen| declared.unwrap_or(seen)), ..found }
        }
    };
    if candidate.instance == instance()? {
        return Err(refuse("The address refers to this server.".into(), None));
    }
    // These releases send no range either, but precede protocol version 1.
    if candidate.version.starts_with("0.2.") {
        let detail = format!("It has Orochi {}, but version 0.3.0 or later is required.", candidate.version);
        return Err(refuse(detail, Some("Install the same version on all servers.")));
    }
    if let Err(trouble) = &candidate.way {
        let hint = Some(
            "Nodes connect in both directions. Check listen_addresses and pg_hba.conf on this server, and the password file on the remote server. To use another address, set orochi.advertise_host, or call orochi.update_node() on a node.",
        );
        return Err(refuse(format!("It cannot connect to this server at {trouble}."), hint));
    }
    Ok(candidate)
}

/// Makes the server at an address a node of this server's cluster, which begins with the first.
pub fn add(host: &str, port: i32) -> Result<NodeId, OrochiError> {
    require_privileges(c"add_node()")?;
    server::forbid_in_transaction_block(c"add_node()");
    let address = valid_address(host, port)?;
    // Nobody distributes a table meanwhile.
    database::lock_extension(EXTENSION, true);
    let (user, until) = (server::user_name(), Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT);
    let what = || format!("could not add the server at {address}");
    let not_ready =
        |detail: String, hint| refuse(what(), PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint);
    let remote = connect(&address, &user).map_err(|failure| {
        refuse(
            format!("could not connect to {address}"),
            PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
            failure.message,
            None,
        )
    })?;
    let candidate = examine(&remote, &address)?;
    let directory = Directory::default();
    let known = directory.is_member().then(|| own_identity(&directory)).transpose()?;
    let same =
        candidate.cluster.as_ref().is_some_and(|theirs| known.as_ref().is_some_and(|known| known.cluster == *theirs));
    if candidate.cluster.is_some() && !same {
        return Err(not_ready(
            "It belongs to another cluster.".into(),
            Some("Remove it there with orochi.remove_node() first."),
        ));
    }
    if candidate.distributed > 0 && !same {
        return Err(not_ready("It has distributed tables of its own.".into(), Some("Drop them there first.")));
    }
    let version = candidate.support.negotiate(&address, &what())?;
    if map::current()?.is_none_or(|map| map.nodes.len() == 1) {
        (tables()?.check)();
    }
    pass_on_read_only_bucket(&remote, &address)?;
    super::configuration::copy_to(&address)?;
    // The copied settings may include this one.
    super::prepared_limit::require(&remote, &address)?;
    let identity = match known {
        Some(identity) => identity,
        None => found(candidate.way.map_err(OrochiError::Internal)?, &user, version)?,
    };
    wait_for(until, || Ok(map::current()?.map(|_| ())))?;
    credentials::ensure_role()?;
    adopt_groups()?;
    admission::Admission { remote, address }.run(identity, same)
}

/// A new node of a copy gets the original's bucket and keys with the cluster settings, so it needs `orochi.s3_read_only` first.
fn pass_on_read_only_bucket(remote: &Remote, address: &Address) -> Result<(), OrochiError> {
    if !crate::objects::settings::is_read_only() {
        return Ok(());
    }
    let until = Instant::now() + RPC_TIMEOUT;
    let failed = |detail: String| {
        refuse(
            format!("could not turn orochi.s3_read_only on for the server at {address}"),
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail,
            Some("Turn it on there, and reload the configuration."),
        )
    };
    let run = |statement: &CStr| {
        remote
            .query(statement, &[], until)
            .map_err(|failure| failed(format!("The remote server reported: {}.", failure.message)))
    };
    let is_on = || -> Result<bool, OrochiError> {
        let rows =
            run(c"SELECT name FROM pg_catalog.pg_settings WHERE name = 'orochi.s3_read_only' AND setting = 'on'")?;
        Ok(!rows.is_empty())
    };
    if is_on()? {
        return Ok(());
    }
    run(c"ALTER SYSTEM SET orochi.s3_read_only = on")?;
    run(c"SELECT pg_catalog.pg_reload_conf()")?;
    while !is_on()? {
        if Instant::now() + POLL_INTERVAL >= until {
            return Err(failed("ALTER SYSTEM has had no effect.".into()));
        }
        server::process::wait(POLL_INTERVAL);
    }
    Ok(())
}

/// Tells a new cluster of the groups of tables that were distributed when this server was alone.
pub fn adopt_groups() -> Result<(), OrochiError> {
    let query =
        "SELECT DISTINCT colocation_group, shard_count FROM orochi.distributed_tables WHERE shard_count IS NOT NULL";
    let found = server::with_system_names(|| spi::rows(query, &[], |row| row.get::<String>(1).zip(row.get::<i32>(2))));
    found.into_iter().try_for_each(|(group, shards)| groups::ensure_group(&group, shards.unsigned_abs()).map(drop))
}

pub fn own_identity(directory: &Directory) -> Result<Identity, OrochiError> {
    directory.identity().map_err(|error| {
        let what = "could not load the cluster identity of this server".into();
        refuse(what, PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, format!("{error}."), None)
    })
}

/// Makes this server a cluster of one.
pub fn found(address: Address, user: &str, version: Version) -> Result<Identity, OrochiError> {
    if removal::is_removed() {
        return Err(removal::error());
    }
    let mut name = [0; 16];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut name));
    read.map_err(|error| OrochiError::Internal(format!("could not generate random values: {error}")))?;
    let identity = Identity {
        cluster: name.iter().map(|byte| format!("{byte:02x}")).collect(),
        member: 1,
        database: database::name(database::current()).unwrap_or_default(),
        user: user.into(),
        founder: Some((address.host, address.port)),
        secret: Some(credentials::random_token()),
    };
    create(identity.clone())?;
    wait_for(Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT, map::current)?;
    upgrade::raise_version(version, identity.member)?;
    Ok(identity)
}

pub fn valid_address(host: &str, port: i32) -> Result<Address, OrochiError> {
    let wrong = |what: String| OrochiError::InvalidOption {
        what,
        hint: "Specify a single host name or address, and the server's TCP port.".into(),
    };
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || matches!(c, ',' | '/' | '\0')) {
        return Err(wrong(format!("invalid host: \"{host}\"")));
    }
    let port =
        u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| wrong(format!("invalid port: {port}")))?;
    Ok(Address { host: host.into(), port })
}

/// Looks again and again until there is something.
pub fn wait_for<T>(until: Instant, look: impl Fn() -> Result<Option<T>, OrochiError>) -> Result<T, OrochiError> {
    loop {
        match look()? {
            Some(found) => return Ok(found),
            None if Instant::now() > until => {
                let what = "timed out waiting for a cluster change to complete".into();
                let hint = Some(
                    "The change continues in the background. Check orochi.cluster_health(), then call the function again.",
                );
                return Err(refuse(what, PgSqlErrorCode::ERRCODE_QUERY_CANCELED, "", hint));
            }
            None => server::process::wait(POLL_INTERVAL),
        }
    }
}

/// Lets a node go that holds no shards.
pub fn remove(node: i32) -> Result<(), OrochiError> {
    require_privileges(c"remove_node()")?;
    let missing = || OrochiError::NoSuchObject {
        what: format!("node {node} does not exist"),
        hint: "orochi.nodes lists all nodes.",
    };
    if !Directory::default().is_member() {
        return Err(missing());
    }
    let number = NodeId::try_from(node).map_err(|_| missing())?;
    crate::cluster::transaction::require_settled(number)?;
    let is_held = subtransaction::attempt(|| tables().and_then(|tables| (tables.hold)()).or_raise()).is_ok();
    if is_held {
        drop_unused_groups()?;
    }
    let is_other = map::current()?.is_some_and(|map| map.me != number);
    let mut is_paused = false;
    // Raft refuses the other cases, with a more useful error.
    if map::current()?.is_some_and(|map| {
        map.nodes.len() > 1
            && map.node(number).is_some()
            && !map.groups.values().flatten().any(|holder| *holder == number)
    }) {
        large_objects::evacuate(number)?;
        local_objects::warn(number)?;
        (tables()?.retire)(number)?;
        // With an unreachable node, writes to reference tables fail anyway.
        is_paused = is_held
            && subtransaction::attempt(|| tables().and_then(|tables| (tables.pause_writes)(None)).or_raise()).is_ok();
        (tables()?.hand_over_stream)(number, is_paused)?;
    }
    match client::propose(Command::RemoveNode { node: number }, MEMBERSHIP_CHANGE_TIMEOUT)? {
        Outcome::Done if is_paused && is_other => {
            // The removal stands even if a node is slow to hear of it.
            let _ = admission::wait_for_maps(Instant::now() + RPC_TIMEOUT, |map| map.node(number).is_none());
            Ok(())
        }
        Outcome::Done => Ok(()),
        outcome => Err(refused(outcome)),
    }
}

/// Makes a removed node a standalone server.
pub fn forget() -> Result<(), OrochiError> {
    let has_left = || Ok(matches!(map::of_server(), Ok(None)).then_some(()));
    wait_for(Instant::now() + DEPARTURE_TIMEOUT, has_left).map_err(|_| {
        refuse(
            "cannot forget the cluster of this server".into(),
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            "The server has not been removed, or has not learned of it yet.",
            Some("Call orochi.remove_node() first, and check that this server can reach the other nodes."),
        )
    })?;
    Directory::default().forget_removal().map_err(not_written)
}

/// Forgets where the shards of tables were that have been dropped. The caller holds the DDL lock.
fn drop_unused_groups() -> Result<(), OrochiError> {
    let Some(map) = map::current()? else { return Ok(()) };
    let query = "SELECT array_agg(DISTINCT colocation_group) FROM orochi.distributed_tables";
    let used: Vec<Option<String>> = server::with_system_names(|| spi::execute_one(query, &[])).unwrap_or_default();
    let unused = map.groups.keys().filter(|group| !used.iter().flatten().any(|known| known == *group));
    unused.into_iter().try_for_each(|group| {
        client::propose(Command::DropShards { group: group.clone() }, MEMBERSHIP_CHANGE_TIMEOUT).map(drop)
    })
}

/// The error for a command that the cluster has refused.
pub fn refused(outcome: Outcome) -> OrochiError {
    use PgSqlErrorCode::*;
    let Outcome::Refused(refusal) = outcome else {
        return OrochiError::Internal(format!("unexpected outcome of a Raft command: {outcome:?}"));
    };
    match refusal {
        Refusal::NotFounded => OrochiError::Internal("the cluster is not initialized".into()),
        Refusal::AlreadyMember { node } => {
            OrochiError::DuplicateObject { what: format!("the server is already node {node} of this cluster") }
        }
        Refusal::NoSuchNode { node } => OrochiError::NoSuchObject {
            what: format!("node {node} does not exist"),
            hint: "orochi.nodes lists all nodes.",
        },
        Refusal::HoldsShards { node, shards } => refuse(
            format!("could not remove node {node}"),
            ERRCODE_OBJECT_IN_USE,
            format!("It holds {shards} shards."),
            Some("Move them with orochi.drain_node()."),
        ),
        Refusal::TooLate => refuse(
            "the outcome of the cluster change is unknown".into(),
            ERRCODE_CONNECTION_FAILURE,
            "This server has been out of contact with the other nodes for too long.",
            Some("Check orochi.cluster_health(), then retry."),
        ),
        Refusal::Conflict { detail } => refuse(
            "could not change the cluster".into(),
            ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail,
            Some("Check orochi.health(), then retry."),
        ),
        Refusal::LastNode => refuse(
            "could not remove the last node".into(),
            ERRCODE_OBJECT_IN_USE,
            "A cluster must have at least one node.",
            None,
        ),
        Refusal::OtherShardCount { group, shards } => refuse(
            format!("co-location group \"{group}\" has {shards} shards"),
            ERRCODE_INVALID_PARAMETER_VALUE,
            "All tables in a co-location group must have the same shard count.",
            None,
        ),
        Refusal::TooMany { what } => OrochiError::LimitExceeded { what },
    }
}
