//! Rolling upgrades: which cluster versions a server supports, and `finalize_upgrade()`.

use super::directory::Directory;
use super::resume::protocol::{self, Description, Request};
use super::state::{Command, MemberId, Outcome};
use super::types::Address;
use super::{changes, client, view};
use crate::audit;
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::metadata::map;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use orochi_raft::version::{Range, Version};
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::{Duration, Instant};

const RAFT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a standby may take to replay ALTER EXTENSION, and a member to apply the new version.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

fn not_ready(what: &str, detail: String, hint: &'static str) -> OrochiError {
    changes::refuse(what.into(), PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, Some(hint))
}

/// The cluster versions that a server can take part in. The default is that of version 0.3.0.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Support {
    library: Range,
    /// The highest one for the extension in the distributed database.
    extension: Version,
}

impl Support {
    pub fn of_this_server() -> Result<Self, OrochiError> {
        let query = "SELECT extversion FROM pg_extension WHERE extname = 'orochi'";
        let installed = server::with_system_names(|| spi::one::<String>(query, &[]));
        let extension = installed.as_deref().map(Version::of_extension).unwrap_or_default();
        Ok(Self { library: Range::SUPPORTED, extension })
    }

    fn highest(self) -> Version {
        self.library.max.min(self.extension)
    }

    /// Enough for a restored server, which may be fenced until it is resumed. `what` is the error message.
    pub fn require_library(self, version: Version, address: &Address, what: &str) -> Result<(), OrochiError> {
        if self.library.contains(version) {
            return Ok(());
        }
        let detail = format!("The server at {address} supports {}, but version {version} is required.", self.library);
        Err(not_ready(what, detail, "Install the same version of Orochi on all servers, and restart them."))
    }

    fn require(self, version: Version, address: &Address, what: &str) -> Result<(), OrochiError> {
        self.require_library(version, address, what)?;
        if self.extension >= version {
            return Ok(());
        }
        let detail = format!("The extension on the server at {address} is too old for cluster version {version}.");
        Err(not_ready(
            what,
            detail,
            "Run ALTER EXTENSION orochi UPDATE there. A standby must replay it from its primary.",
        ))
    }

    /// Checks that the server can join this one. Returns the cluster version, which for a new cluster is the highest
    /// that both support.
    pub fn negotiate(self, address: &Address, what: &str) -> Result<Version, OrochiError> {
        let version = match map::of_server()? {
            Some(map) => map.cluster_version,
            None => Self::of_this_server()?.highest().min(self.highest()),
        };
        self.require(version, address, what).map(|()| version)
    }

    /// The version of a cluster that this server founds for its own standby.
    pub fn initial_version() -> Result<Version, OrochiError> {
        Self::of_this_server().map(Self::highest)
    }
}

/// The caller has checked all members up to `last_member`.
pub fn raise_version(to: Version, last_member: MemberId) -> Result<(), OrochiError> {
    if to <= map::cluster_version() {
        return Ok(());
    }
    match client::propose(Command::RaiseVersion { to, last_member }, RAFT_TIMEOUT)? {
        Outcome::Done => Ok(()),
        outcome => Err(changes::refused(outcome)),
    }
}

fn check_member(peer: &Peer) -> Result<(), OrochiError> {
    const WHAT: &str = "could not finalize the upgrade";
    let (own, address) = (changes::own_identity(&Directory::default())?, Address::from(peer));
    let unknown = |reason: &str| {
        let detail = format!("Could not check {} {} at {address}: {}.", peer.role.name(), peer.member, reason.trim());
        not_ready(WHAT, detail, "Start and upgrade that server, or remove it from the cluster.")
    };
    let found: Description = protocol::call(&address, &own.user, &Request::Describe).map_err(|error| match error {
        OrochiError::OperationFailed { detail, .. } => unknown(&detail),
        error => error,
    })?;
    if found.member.is_none_or(|(cluster, status)| cluster != own.cluster || status.member != peer.member) {
        return Err(unknown("the server there is not running as that member"));
    }
    found.support.require(Version::CURRENT, &address, WHAT)
}

fn finalize() -> Result<(), OrochiError> {
    changes::require_privileges(c"finalize_upgrade()")?;
    server::forbid_in_transaction_block(c"finalize_upgrade()");
    let peers = view::status(RAFT_TIMEOUT)?.map(|status| status.peers);
    let Some(peers) = peers.filter(|peers| peers.cluster_version < Version::CURRENT) else { return Ok(()) };
    for peer in &peers.members {
        let has_caught_up = || changes::wait_for(Instant::now() + CATCH_UP_TIMEOUT, || Ok(check_member(peer).ok()));
        if peer.role != Role::Standby || has_caught_up().is_err() {
            check_member(peer)?;
        }
    }
    raise_version(Version::CURRENT, peers.last_member)?;
    let map_version = client::status(RAFT_TIMEOUT)?.beat.version;
    // The change stands even if a member is slow to apply it.
    let _ = changes::wait_for(Instant::now() + CATCH_UP_TIMEOUT, || {
        let status = client::status(RAFT_TIMEOUT)?;
        let has_applied = |peer: &Peer| view::beat_of(&status, peer.member).is_some_and(|it| it.version >= map_version);
        Ok(peers.members.iter().all(has_applied).then_some(()))
    });
    protocol::save_records();
    Ok(())
}

#[pg_extern(sql = false)]
fn cluster_version() -> i32 {
    map::cluster_version().0.into()
}

#[pg_extern(sql = false)]
fn finalize_upgrade() -> i32 {
    audit::immediate("finalize_upgrade", |operation| {
        operation.details(json!({"from": map::cluster_version(), "to": Version::CURRENT}));
        finalize().or_raise();
        cluster_version()
    })
}

extension_sql_file!("upgrade.sql", name = "upgrade", requires = ["cluster_nodes"]);
