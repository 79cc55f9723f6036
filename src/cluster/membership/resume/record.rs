//! The persistent node identity. It is also stored in a table, because WAL and pg_upgrade do not carry
//! `orochi_cluster`.

use crate::cluster::failover::fence::peers::{Peer, Peers, Role};
use crate::cluster::membership::changes::not_written;
use crate::cluster::membership::directory::Directory;
use crate::cluster::membership::prepared_limit;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::backend::{self, system_identifier};
use crate::pg::server::{self, authentication, database, durable};
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::{catalog, spi};
use crate::workers::EXTENSION;
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// Names the database of a node that has been removed, until its record is deleted.
const DEPARTURE_FILE: &str = "orochi_cluster.removed";

/// Holds no secret: `pg_read_all_data` can read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Common to a cluster and all that are restored from it.
    pub lineage: String,
    pub database: String,
    /// The superuser as whom members connect.
    pub user: String,
    pub peers: Peers,
    /// PostgreSQL's system identifier, which pg_upgrade changes.
    system: u64,
}

fn internal(error: impl std::fmt::Display) -> OrochiError {
    OrochiError::Internal(format!("could not access orochi_internal.node_identity: {error}"))
}

/// False until ALTER EXTENSION has run.
fn has_table() -> bool {
    catalog::relation_exists(Some("orochi_internal"), "node_identity")
}

impl Record {
    /// The newer of both copies. After point-in-time recovery, the files are those of the base backup.
    pub fn load() -> Result<Option<Self>, OrochiError> {
        Ok([Self::from_table()?, Self::from_files()?].into_iter().flatten().max_by_key(|record| record.peers.version))
    }

    fn from_table() -> Result<Option<Self>, OrochiError> {
        let text = spi::one::<String>("SELECT record FROM orochi_internal.node_identity", &[]);
        let record: Option<Self> = text.map(|text| serde_json::from_str(&text)).transpose().map_err(internal)?;
        Ok(record.filter(|record| !database::is_other_than(&record.database)))
    }

    fn from_files() -> Result<Option<Self>, OrochiError> {
        let (directory, map) = (Directory::default(), Directory::default().saved_map());
        let identity = directory.saved_identity().filter(|identity| !database::is_other_than(&identity.database));
        let Some((identity, mut peers)) = identity.zip(Peers::read().or_else(|| map.as_ref().map(peers_of))) else {
            return Ok(None);
        };
        // Nodes that are still joining hold nothing.
        peers.members.retain(|peer| peer.node.zip(map.as_ref()).is_none_or(|(node, map)| map.node(node).is_some()));
        let lineage = match identity.cluster.split_once('.') {
            Some((lineage, _)) => lineage.into(),
            // The name may serve as the cluster secret.
            None => authentication::hmac(&identity.cluster, "lineage")?,
        };
        Ok(Some(Self { lineage, database: identity.database, user: identity.user, peers, system: system_identifier() }))
    }

    fn store(&self) -> Result<(), OrochiError> {
        let upsert = "INSERT INTO orochi_internal.node_identity (record) VALUES ($1) ON CONFLICT (is_only) DO UPDATE SET record = $1";
        serde_json::to_string(self).map(|record| spi::run_with(upsert, &[record.into()])).map_err(internal)
    }

    /// Without what changes often and does not matter to a restore.
    fn essentials(mut self) -> Self {
        self.peers.version = 0;
        self.peers.members.iter_mut().for_each(|peer| peer.in_sync = false);
        self
    }
}

/// For a backup of version 0.2.0-dev, whose members had the ids of their nodes.
fn peers_of(map: &ClusterMap) -> Peers {
    let peer = |map::Node { id, host, port, epoch, .. }| Peer {
        member: id.into(),
        node: Some(id),
        role: Role::Primary,
        host,
        port,
        epoch,
        in_sync: false,
    };
    let last_node = map.nodes.iter().map(|node| node.id).max().unwrap_or(0);
    let members = map.nodes.iter().cloned().map(peer).collect();
    Peers {
        version: map.version,
        node: Some(map.me),
        last_node,
        last_member: last_node.into(),
        members,
        ..Peers::default()
    }
}

/// Brings the table up to date on an active node.
pub fn save() -> Result<(), OrochiError> {
    if matches!(map::current(), Ok(Some(_)))
        && has_table()
        && let Some(record) = Record::from_files()?
        && Record::from_table()?.map(Record::essentials) != Some(record.clone().essentials())
    {
        record.store()?;
    }
    Ok(())
}

/// For the Raft worker, which cannot reach the table.
pub fn note_departure() -> io::Result<()> {
    Directory::default().mark_removed()?;
    match Directory::default().saved_identity() {
        Some(identity) => durable::replace(DEPARTURE_FILE, |_| Ok(identity.database.into_bytes())),
        None => Ok(()),
    }
}

pub fn register() {
    let interval = || Duration::from_secs(1);
    jobs::register(JobSpec { name: "node identity", interval, stall_limit: Duration::from_secs(120), run });
    if server::preloading() && server::binary_upgrade() && !Directory::default().is_member() {
        callbacks::register(recognize_upgraded_node);
    }
}

/// Lets a node have prepared transactions from its first start after pg_upgrade, which carries over only the table.
/// pg_upgrade runs no workers, but connects to each database once more after it has transferred the files.
#[pgrx::pg_guard]
extern "C-unwind" fn recognize_upgraded_node(event: Event) {
    thread_local! {
        static IS_CHECKED: Cell<bool> = const { Cell::new(false) };
    }
    if event != Event::PreCommit || !backend::has_client_statement() || IS_CHECKED.replace(true) {
        return;
    }
    if has_table() && server::with_snapshot(|| server::as_superuser(Record::from_table)).or_raise().is_some() {
        prepared_limit::expect_cluster().or_raise();
    }
}

fn run(_: &JobContext) -> Result<JobReport, JobError> {
    thread_local! {
        static IS_CHECKED: Cell<bool> = const { Cell::new(false) };
    }
    if Directory::default().is_member() {
        server::transaction(|| save().or_raise());
    } else if !IS_CHECKED.get() || Path::new(DEPARTURE_FILE).exists() {
        server::transaction(|| check_former_node().or_raise());
        IS_CHECKED.set(true);
    }
    Ok(JobReport::default())
}

/// Deletes the record of a removed node, and makes an upgraded one wait for `resume_node()`.
fn check_former_node() -> Result<(), OrochiError> {
    let has_departed = fs::read_to_string(DEPARTURE_FILE).is_ok_and(|name| !database::is_other_than(&name));
    let directory = Directory::default();
    match if has_table() { Record::from_table()? } else { None } {
        None if has_departed => durable::remove(DEPARTURE_FILE).map_err(not_written),
        Some(_) if has_departed => {
            // The next run removes the file, after which nothing would repeat a lost commit.
            server::set_for_transaction(c"synchronous_commit", c"local");
            spi::run("DELETE FROM orochi_internal.node_identity");
            Ok(())
        }
        Some(record) if record.system != system_identifier() => {
            database::lock_extension(EXTENSION, false);
            if directory.is_member() {
                return Ok(());
            }
            let map = ClusterMap {
                me: record.peers.node.unwrap_or(0),
                database: record.database.clone(),
                ..ClusterMap::default()
            };
            directory.write_invalid_map(&map).map_err(not_written)?;
            Record { system: system_identifier(), ..record }.store()
        }
        _ => Ok(()),
    }
}
