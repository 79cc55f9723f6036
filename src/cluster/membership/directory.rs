//! A Raft member's files in the data directory, and detection of copied directories.
//!
//! A member that has lost its log must not vote as if it had never voted, and a copy of a data directory must not act beside its original. Two things
//! give a copy away. Its log is another file, by inode and birth time. And tools that overwrite files in place, such as pg_rewind and pgBackRest, remove the
//! marker, because its name is that of a temporary file.

pub use orochi_raft::types::Identity;

use super::state::{MemberId, State};
use crate::cluster::failover::fence::peers;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::pg::server::durable;
use orochi_raft::server::Log;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Where it all is, seen from the data directory.
pub const DIRECTORY: &str = "orochi_cluster";
const IDENTITY: &str = "member.json";
const LOG: &str = "raft.redb";
const SECRET: &str = "secret";
const ACCEPTED_SECRETS: &str = "accepted_secrets";
/// Exists while the server must stay closed, because its node has continued without it.
const RETIRED: &str = "retired";
/// From `orochi_ctl`: the identity of a new standby.
const INVITATION: &str = "invitation.json";
/// From `orochi_ctl`: it has put this member's own files back.
const ADOPT: &str = "pgsql_tmp.adopt";
/// pg_basebackup passes over names that begin like this.
const SOCKET: &str = "pgsql_tmp.socket";

#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(flatten)]
    identity: Identity,
    log: Mark,
    /// False in version 0.2.0-dev.
    #[serde(default)]
    has_marker: bool,
}

/// Distinguishes a file from its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    inode: u64,
    /// Nanoseconds since 1970; 0 where the file system does not know.
    made: u64,
}

impl Mark {
    fn of(path: &Path) -> io::Result<Self> {
        let found = fs::metadata(path)?;
        let made = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Self { inode: found.ino(), made: made.map_or(0, |time| time.as_nanos() as u64) })
    }
}

/// The member's directory.
#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Default for Directory {
    fn default() -> Self {
        Self(DIRECTORY.into())
    }
}

impl Directory {
    #[cfg(test)]
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Whether this server belongs to a cluster.
    pub fn is_member(&self) -> bool {
        self.0.join(IDENTITY).exists()
    }

    /// Makes this server a member, with an empty log. What an attempt has left that did not get to the end is removed.
    pub fn create(&self, identity: Identity) -> io::Result<()> {
        if self.is_member() {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "this server already belongs to a cluster"));
        }
        self.remove()?;
        self.start_log(identity)
    }

    /// This server's identity; an error if the log is lost, or if this is a copy of a member's directory.
    pub fn identity(&self) -> io::Result<Identity> {
        let note: Note = self.read(IDENTITY)?;
        if self.is_retired() {
            return Err(io::Error::other(format!("member {} has been replaced or removed", note.identity.member)));
        }
        let found = Mark::of(&self.0.join(LOG))
            .map_err(|error| io::Error::new(error.kind(), format!("could not access the Raft log: {error}")))?;
        if found != note.log || note.has_marker && !self.path(map::MARKER).exists() {
            let what = format!("this data directory was copied from Raft member {}", note.identity.member);
            return Err(io::Error::other(what));
        }
        Ok(note.identity)
    }

    /// This server's former identity, if it has lost its log.
    pub fn lost(&self) -> Option<Identity> {
        self.saved_identity().filter(|_| !self.path(LOG).exists())
    }

    /// The member that this directory, or its original, belongs to.
    pub fn saved_identity(&self) -> Option<Identity> {
        self.read(IDENTITY).ok()
    }

    /// Opens the log, which must exist.
    pub fn log(&self) -> io::Result<Log> {
        Log::open(&self.0.join(LOG))
    }

    /// Where the worker listens.
    pub fn socket(&self) -> PathBuf {
        self.0.join(SOCKET)
    }

    /// Writes the map and the list of members for this server's backends.
    pub fn publish(&self, state: &State, member: MemberId) -> io::Result<()> {
        if state.address_of(member).is_some() {
            self.replace(peers::FILE, |_| serde_json::to_vec_pretty(&state.peers(member)))?;
        }
        match state.map(member) {
            Some(map) => {
                map::change(|| self.replace(map::FILE, |inode| map::to_bytes(&map, inode)))?;
                // A new node needs its maintenance worker for deadlocks and in-doubt transactions.
                crate::workers::ask_all();
                self.forget_removal()
            }
            None if state.replicas.retired.contains(&member) => self.invalidate_map(),
            None if state.has_removed(member) => self.mark_removed(),
            // Until it has the log, a resumed copy keeps its invalid map.
            None => Ok(()),
        }
    }

    /// Turns the map, if there is one, into the former map. The server never passes for a standalone one meanwhile.
    pub fn mark_removed(&self) -> io::Result<()> {
        self.change_former_map(|former| {
            map::change(|| fs::rename(self.path(map::FILE), former))?;
            durable::sync_parent(self.path(map::FILE))
        })
    }

    pub fn forget_removal(&self) -> io::Result<()> {
        self.change_former_map(|former| fs::remove_file(former))
    }

    fn change_former_map(&self, change: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        match change(&self.0.with_file_name(map::FORMER_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            changed => changed.and_then(|()| durable::sync_parent(&self.0)),
        }
    }

    /// The map as it was last written, even if it is not valid.
    pub fn saved_map(&self) -> Option<ClusterMap> {
        self.read(map::FILE).ok()
    }

    fn invalidate_map(&self) -> io::Result<()> {
        self.saved_map().map_or(Ok(()), |map| self.write_invalid_map(&map))
    }

    /// Makes every use of the cluster fail as on a copy.
    pub fn write_invalid_map(&self, map: &ClusterMap) -> io::Result<()> {
        map::change(|| self.replace(map::FILE, |_| map::to_bytes(map, 0)))
    }

    /// Makes this server a copy that stays closed.
    pub fn retire(&self) -> io::Result<()> {
        self.invalidate_map()?;
        self.write(RETIRED, &true)
    }

    pub fn is_retired(&self) -> bool {
        self.path(RETIRED).exists()
    }

    /// Makes a copy a new member. It never passes for a server of its own meanwhile.
    pub fn rejoin(&self, identity: Identity) -> io::Result<()> {
        self.retire()?;
        [LOG, SECRET, ACCEPTED_SECRETS].into_iter().try_for_each(|name| self.delete(name))?;
        self.start_log(identity)?;
        self.delete(RETIRED)
    }

    fn start_log(&self, identity: Identity) -> io::Result<()> {
        self.write(map::MARKER, &true)?;
        Log::create(&self.path(LOG))?;
        File::open(self.path(LOG))?.sync_all()?;
        self.stamp(identity)
    }

    /// Declares the present log to be this member's own.
    fn stamp(&self, identity: Identity) -> io::Result<()> {
        self.write(map::MARKER, &true)?;
        self.write(IDENTITY, &Note { identity, log: Mark::of(&self.path(LOG))?, has_marker: true })
    }

    /// Whether there is work for the Raft worker.
    pub fn is_in_use(&self) -> bool {
        self.is_member() || self.path(INVITATION).exists()
    }

    /// An error unless the worker can start a member.
    pub fn check_startable(&self) -> io::Result<()> {
        if [INVITATION, ADOPT].iter().any(|name| self.path(name).exists()) { Ok(()) } else { self.identity().map(drop) }
    }

    /// Takes up what `orochi_ctl` has left, and migrates a directory of version 0.2.0-dev.
    pub fn prepare(&self) -> io::Result<()> {
        if self.path(INVITATION).exists() {
            self.delete(LOG)?;
            self.start_log(self.read(INVITATION)?)?;
            return self.delete(INVITATION);
        }
        let note: Note = self.read(IDENTITY)?;
        if self.path(ADOPT).exists() || !note.has_marker && self.identity().is_ok() {
            self.stamp(note.identity)?;
            self.delete(ADOPT)?;
        }
        Ok(())
    }

    /// Makes this server one that belongs to no cluster.
    pub fn remove(&self) -> io::Result<()> {
        // Without this file the others mean nothing.
        [IDENTITY, LOG].into_iter().try_for_each(|name| self.delete(name))?;
        let removed = map::change(|| fs::remove_dir_all(&self.0));
        crate::cluster::transaction::commit_order::stop();
        match removed {
            Ok(()) => durable::sync_parent(&self.0),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// `name` may begin with the directory's own name.
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(Path::new(name).file_name().unwrap_or_default())
    }

    pub fn contains(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    pub fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        Ok(serde_json::from_slice(&fs::read(self.path(name))?)?)
    }

    pub fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        self.replace(name, |_| serde_json::to_vec_pretty(value))
    }

    pub fn delete(&self, name: &str) -> io::Result<()> {
        durable::remove(self.path(name))
    }

    /// Writes a file so that it is there as a whole or not at all, also after the machine has failed.
    fn replace(&self, name: &str, content: impl FnOnce(u64) -> serde_json::Result<Vec<u8>>) -> io::Result<()> {
        if !self.0.exists() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            durable::sync_parent(&self.0)?;
        }
        durable::replace(self.path(name), |inode| content(inode).map_err(io::Error::from))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn scratch(name: &str) -> Directory {
        let path = std::env::temp_dir().join(format!("orochi-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        Directory::at(path)
    }

    fn identity() -> Identity {
        Identity {
            cluster: "c".into(),
            member: 3,
            database: "db".into(),
            user: "u".into(),
            founder: None,
            secret: None,
        }
    }

    #[test]
    fn a_member_knows_its_own_directory() {
        let directory = scratch("own");
        assert!(!directory.is_member());
        directory.create(identity()).unwrap();
        assert_eq!(directory.identity().unwrap(), identity());
        directory.log().unwrap();
        assert!(directory.create(identity()).is_err(), "a member does not join again");
        directory.remove().unwrap();
        assert!(!directory.is_member());
    }

    #[test]
    fn a_copy_and_a_lost_log_are_errors() {
        let (directory, copy) = (scratch("original"), scratch("copy"));
        directory.create(identity()).unwrap();
        fs::create_dir(&copy.0).unwrap();
        for name in [IDENTITY, LOG] {
            fs::copy(directory.0.join(name), copy.0.join(name)).unwrap();
        }
        assert!(copy.identity().unwrap_err().to_string().contains("copied from Raft member 3"));
        fs::remove_file(directory.0.join(LOG)).unwrap();
        assert!(directory.identity().unwrap_err().to_string().contains("could not access the Raft log"));
        assert_eq!((directory.lost(), copy.lost()), (Some(identity()), None));
        assert!(directory.log().is_err());
        directory.remove().unwrap();
        copy.remove().unwrap();
    }
}
