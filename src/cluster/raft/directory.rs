//! What a member of the cluster keeps in its data directory, and how it tells that the directory is its own.
//!
//! The log's file and the note that names it are made before anything else, and never again: a member that has lost its log must not vote as if it had
//! never voted, and a copy of a data directory must not take part beside its original. A copied file is another file, which its number and the time at
//! which it was made show.

use super::state::MemberId;
use crate::cluster::map::{self, ClusterMap};
use redb::Database;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Where it all is, seen from the data directory.
pub const DIRECTORY: &str = "orochi_cluster";
const IDENTITY: &str = "member.json";
const LOG: &str = "raft.redb";
/// pg_basebackup passes over names that begin like this.
const SOCKET: &str = "pgsql_tmp.socket";

/// Who this server is in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// A random name that all members have in common.
    pub cluster: String,
    pub member: MemberId,
    pub database: String,
    /// The superuser as whom members connect to each other.
    pub user: String,
    /// For the first member: how others reach it.
    pub founder: Option<(String, u16)>,
    /// The cluster secret, which `connection::credentials` reads from the file. Clusters that were created before version 0.3.0 have none.
    #[serde(default)]
    pub secret: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(flatten)]
    identity: Identity,
    log: Mark,
}

/// What tells a file from a copy of it.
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
            return Err(io::Error::new(ErrorKind::AlreadyExists, "this server belongs to a cluster"));
        }
        self.remove()?;
        fs::create_dir(&self.0)?;
        fs::set_permissions(&self.0, Permissions::from_mode(0o700))?;
        let log = self.0.join(LOG);
        drop(Database::create(&log).map_err(io::Error::other)?);
        File::open(&log)?.sync_all()?;
        let note = Note { identity, log: Mark::of(&log)? };
        self.replace(IDENTITY, |_| serde_json::to_vec_pretty(&note))?;
        File::open(self.0.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new(".")))?.sync_all()
    }

    /// Who this server is; an error if the log is lost, or if this is a copy of a member's directory.
    pub fn identity(&self) -> io::Result<Identity> {
        let note: Note = serde_json::from_slice(&fs::read(self.0.join(IDENTITY))?)?;
        let found = Mark::of(&self.0.join(LOG))
            .map_err(|error| io::Error::new(error.kind(), format!("the log of the cluster is lost: {error}")))?;
        if found != note.log {
            let what = format!("this data directory is a copy of that of member {}", note.identity.member);
            return Err(io::Error::other(what));
        }
        Ok(note.identity)
    }

    /// Who this server was before it lost its log, if that is what has happened.
    pub fn lost(&self) -> Option<Identity> {
        let note: Note = serde_json::from_slice(&fs::read(self.0.join(IDENTITY)).ok()?).ok()?;
        (!self.0.join(LOG).exists()).then_some(note.identity)
    }

    /// Opens the log, which has to be there.
    pub fn log(&self) -> io::Result<Database> {
        Database::open(self.0.join(LOG)).map_err(io::Error::other)
    }

    /// Where the worker listens.
    pub fn socket(&self) -> PathBuf {
        self.0.join(SOCKET)
    }

    /// Gives this server's backends a new map, or none if the server takes part no more.
    pub fn publish(&self, map: Option<&ClusterMap>) -> io::Result<()> {
        let name = Path::new(map::FILE).file_name().and_then(|name| name.to_str()).unwrap_or_default();
        map::change(|| match map {
            Some(map) => self.replace(name, |inode| map::to_bytes(map, inode)),
            None => match fs::remove_file(self.0.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        })
    }

    /// Makes this server one that belongs to no cluster.
    pub fn remove(&self) -> io::Result<()> {
        // Without this file the others mean nothing.
        for name in [IDENTITY, LOG] {
            match fs::remove_file(self.0.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        match map::change(|| fs::remove_dir_all(&self.0)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes a file so that it is there as a whole or not at all, also after the machine has failed.
    fn replace(&self, name: &str, content: impl FnOnce(u64) -> serde_json::Result<Vec<u8>>) -> io::Result<()> {
        let new = self.0.join(format!("{name}.new"));
        let mut file = File::create(&new)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        let inode = file.metadata()?.ino();
        file.write_all(&content(inode)?)?;
        file.sync_all()?;
        fs::rename(&new, self.0.join(name))?;
        File::open(&self.0)?.sync_all()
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
        assert!(copy.identity().unwrap_err().to_string().contains("copy of that of member 3"));
        fs::remove_file(directory.0.join(LOG)).unwrap();
        assert!(directory.identity().unwrap_err().to_string().contains("is lost"));
        assert_eq!((directory.lost(), copy.lost()), (Some(identity()), None));
        assert!(directory.log().is_err());
        directory.remove().unwrap();
        copy.remove().unwrap();
    }
}
