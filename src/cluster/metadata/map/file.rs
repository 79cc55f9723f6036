//! The file in which the Raft worker publishes the map, and each backend's cache of it.

use super::ClusterMap;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, database};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Relative to the data directory, which is every process's working directory.
pub const FILE: &str = "orochi_cluster/map.json";

/// The last map of a server that was removed from its cluster.
pub const FORMER_FILE: &str = "orochi_cluster.former";

/// Backup tools skip this file, and remove it when they restore over a data directory.
pub const MARKER: &str = "orochi_cluster/pgsql_tmp.original";

pub const RESUME_HINT: &str = "To make this server the node, call orochi.resume_node() on it.";

/// How long a statement waits for a version of the map that another node already has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an external change of the file may go unnoticed.
const CACHE_TTL: Duration = Duration::from_millis(50);

/// The file's state in shared memory. Every statement reads it several times.
#[derive(Default)]
pub struct Shared {
    /// Whether the file may exist: most servers belong to no cluster.
    state: AtomicU8,
    /// The numbers of started and of finished changes.
    begun: AtomicU64,
    ended: AtomicU64,
}

pub static AREA: Area<Shared> = Area::new(c"orochi cluster map");
const UNCHECKED: u8 = 0;
const ABSENT: u8 = 1;
const POSSIBLE: u8 = 2;

/// True if the server is known to have had no map, not even a former one, since it was started. Raises nothing.
#[inline]
pub fn is_absent() -> bool {
    AREA.get().is_some_and(|known| known.state.load(Ordering::Acquire) == ABSENT)
}

/// Calls `change`, which writes or removes the file, and invalidates the caches of all processes.
pub fn change<T>(change: impl FnOnce() -> T) -> T {
    let Some(shared) = AREA.get() else { return change() };
    shared.state.store(POSSIBLE, Ordering::Release);
    shared.begun.fetch_add(1, Ordering::SeqCst);
    let outcome = change();
    shared.ended.fetch_add(1, Ordering::SeqCst);
    outcome
}

/// The file's format.
#[derive(Serialize, Deserialize)]
struct Content {
    /// The file's own inode number. It exposes a copy of the data directory, which must not act as the node.
    inode: Option<u64>,
    /// The map is valid only if [`MARKER`] exists. False in version 0.2.0-dev.
    #[serde(default)]
    has_marker: bool,
    #[serde(flatten)]
    map: ClusterMap,
}

/// Serializes a map for the file with this inode number.
pub fn to_bytes(map: &ClusterMap, inode: u64) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&Content { inode: Some(inode), has_marker: true, map: map.clone() })
}

/// Inode and modification time. They identify a version, because the file is never written in place.
type Identity = (u64, i64, i64);

thread_local! {
    static CACHED: RefCell<Option<(Identity, Rc<ClusterMap>)>> = const { RefCell::new(None) };
    /// When the cache was last validated, and the change count at that time.
    static CONFIRMED: Cell<Option<(Instant, u64)>> = const { Cell::new(None) };
}

/// The map of this database's cluster. `None` on a standalone server, and in all databases but the distributed one.
pub fn current() -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    Ok(of_server()?.filter(|map| !database::is_other_than(&map.database)))
}

/// The server's map, in any database.
pub fn of_server() -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    // pg_upgrade copies each node as it is.
    if is_absent() || server::binary_upgrade() {
        return Ok(None);
    }
    let Some(shared) = AREA.get() else { return read(Path::new(FILE)) };
    let (now, changes) = (Instant::now(), shared.begun.load(Ordering::SeqCst));
    if CONFIRMED.get().is_some_and(|(then, before)| before == changes && now - then < CACHE_TTL) {
        return Ok(CACHED.with_borrow(|known| known.as_ref().map(|(_, map)| map.clone())));
    }
    let is_stable = shared.ended.load(Ordering::SeqCst) == changes;
    let found = read(Path::new(FILE));
    CONFIRMED.set((is_stable && matches!(found, Ok(Some(_)))).then_some((now, changes)));
    if shared.state.load(Ordering::Relaxed) == UNCHECKED {
        let state = if matches!(found, Ok(None)) && !Path::new(FORMER_FILE).exists() { ABSENT } else { POSSIBLE };
        // It may have been written meanwhile.
        let _ = shared.state.compare_exchange(UNCHECKED, state, Ordering::AcqRel, Ordering::Relaxed);
    }
    found
}

/// [`current`], after waiting up to [`CATCH_UP_TIMEOUT`] for at least this version.
pub fn awaited(version: u64) -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while current()?.is_some_and(|map| map.version < version) && Instant::now() < deadline {
        server::process::wait(Duration::from_millis(2));
    }
    current()
}

fn read(path: &Path) -> Result<Option<Rc<ClusterMap>>, OrochiError> {
    let unreadable = |error: &dyn std::fmt::Display| OrochiError::Internal(format!("could not read {FILE}: {error}"));
    let found = match fs::metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(&error)),
    };
    let identity = |found: &fs::Metadata| (found.ino(), found.mtime(), found.mtime_nsec());
    if let Some((known, map)) = CACHED.with_borrow(Clone::clone)
        && known == identity(&found)
    {
        return Ok(Some(map));
    }
    // The file may be replaced at any moment, so inode and text come from one descriptor.
    let opened = fs::File::open(path).and_then(|file| Ok((file.metadata()?, std::io::read_to_string(file)?)));
    let (found, text) = opened.map_err(|error| unreadable(&error))?;
    let Content { inode, has_marker, map } = serde_json::from_str(&text).map_err(|error| unreadable(&error))?;
    if inode.is_some_and(|inode| inode != found.ino()) || has_marker && !Path::new(MARKER).exists() {
        return Err(OrochiError::OperationFailed {
            what: format!("this server is a copy of node {}", map.me),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "A restored, copied, upgraded or replaced server does not take part in the cluster, nor does an unregistered standby.".into(),
            hint: Some(RESUME_HINT),
        });
    }
    let map = Rc::new(map);
    CACHED.set(Some((identity(&found), map.clone())));
    Ok(Some(map))
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::cluster::metadata::map::Node;
    use std::collections::BTreeMap;

    #[test]
    fn a_new_file_is_read() {
        let path = std::env::temp_dir().join(format!("orochi-map-{}", std::process::id()));
        assert!(matches!(read(&path), Ok(None)));
        let node = |id| Node { id, host: "127.0.0.1".into(), port: 5432, epoch: 0 };
        let mut map = ClusterMap {
            version: 1,
            me: 2,
            database: "db".into(),
            nodes: vec![node(1), node(2)],
            groups: BTreeMap::from([("integer_ops:2".into(), vec![1, 2])]),
            ..ClusterMap::default()
        };
        for version in 1..4 {
            map.version = version;
            let new = path.with_extension("new");
            fs::write(&new, serde_json::to_vec(&map).unwrap()).unwrap();
            fs::rename(&new, &path).unwrap();
            assert_eq!(read(&path).unwrap().as_deref(), Some(&map));
        }
        assert_eq!(map.others().map(|node| node.id).collect::<Vec<_>>(), [1]);
        let copy = path.with_extension("copy");
        fs::write(&copy, to_bytes(&map, 1).unwrap()).unwrap();
        assert!(matches!(read(&copy), Err(OrochiError::OperationFailed { .. })));
        fs::remove_file(copy).unwrap();
        fs::remove_file(path).unwrap();
    }
}
