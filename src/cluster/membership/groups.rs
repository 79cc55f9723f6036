//! Co-location groups and their shard placements.

use super::changes::refused;
use super::client;
use super::state::{Command, Outcome};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::metadata::placement::cutover;
use crate::pg::error::OrochiError;
use crate::pg::server::database;
use crate::workers::EXTENSION;
use std::rc::Rc;
use std::time::Duration;

/// How long the cluster may take to agree on the place of shards.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a colocation group, and returns a map that has it. A standalone server holds all its shards. Nothing happens if the
/// group is there; one with another number of shards is an error. The group stays if the transaction is rolled back.
pub fn ensure_group(name: &str, shards: u32) -> Result<Rc<ClusterMap>, OrochiError> {
    // Until the end of the transaction this server does not become one of several.
    database::lock_extension(EXTENSION, false);
    let Some(map) = cutover::settled_map(name)? else {
        return Ok(Rc::new(map::alone([(name.to_owned(), shards)])));
    };
    if map.groups.get(name).is_some_and(|known| u32::try_from(known.len()) == Ok(shards)) {
        return Ok(map);
    }
    match client::propose(Command::CreateShards { group: name.into(), shards }, PROPOSAL_TIMEOUT)? {
        Outcome::Done => map::current()?.ok_or_else(|| OrochiError::Internal("the cluster map is missing".into())),
        outcome => Err(refused(outcome)),
    }
}
