//! The channels that this server's sessions listen on, and their announcement to other nodes.
//!
//! They are also counted on a standalone server, whose listeners stay connected when it becomes a cluster.

use super::channels::{BUCKETS, Channels};
use crate::cluster::metadata::map::{ClusterMap, Node, NodeId};
use crate::cluster::metadata::settings::Scope;
use crate::cluster::session::{self, Request};
use crate::cluster::transport::{failover, side};
use crate::pg::error::OrochiError;
use crate::pg::memory::exhaustion;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, process};
use crate::pg::transaction::callbacks::{self, Event};
use pgrx::pg_guard;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Once;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// In a bucket's count: all other nodes have been told since it was last zero.
const ANNOUNCED: u32 = 1 << 31;

pub struct Listeners {
    /// The number of sessions that listen on each bucket.
    counts: [AtomicU32; BUCKETS],
    /// The version of the map to whose nodes the forwarder has announced all channels, or 0.
    announced_version: AtomicU64,
}

impl Default for Listeners {
    fn default() -> Self {
        Self { counts: std::array::from_fn(|_| AtomicU32::new(0)), announced_version: AtomicU64::new(0) }
    }
}

pub static AREA: Area<Listeners> = Area::new(c"orochi listeners");

enum Change {
    Listen(String),
    /// `None` is all channels.
    Unlisten(Option<String>),
}

#[derive(Default)]
struct Session {
    /// May include channels whose LISTEN was rolled back with a subtransaction, or whose UNLISTEN was in one.
    channels: BTreeSet<String>,
    uncommitted: Vec<Change>,
    /// The buckets in which the session is counted.
    counted: Channels,
}

impl Session {
    fn set_counted(&mut self, wanted: Channels) {
        for (bucket, count) in AREA.get().into_iter().flat_map(|shared| shared.counts.iter().enumerate()) {
            let leave = |old: u32| Some(if old & !ANNOUNCED == 1 { 0 } else { old - 1 });
            match (self.counted.contains(bucket), wanted.contains(bucket)) {
                (false, true) => drop(count.fetch_add(1, SeqCst)),
                (true, false) => drop(count.try_update(SeqCst, SeqCst, leave)),
                _ => {}
            }
        }
        self.counted = wanted;
    }
}

static FIRST_LISTEN: Once = Once::new();

thread_local! {
    static SESSION: RefCell<Session> = RefCell::default();
}

/// Whether this session has ever run LISTEN. Raises nothing.
pub fn has_listened() -> bool {
    FIRST_LISTEN.is_completed()
}

/// The channels of all sessions of this server.
pub fn channels() -> Channels {
    let counts = AREA.get().into_iter().flat_map(|shared| shared.counts.iter().enumerate());
    Channels::of(counts.filter(|(_, count)| count.load(SeqCst) != 0).map(|(bucket, _)| bucket))
}

/// After a LISTEN statement. Returns once the other nodes forward the channel.
pub fn listen(channel: String) -> Result<(), OrochiError> {
    FIRST_LISTEN.call_once(|| {
        callbacks::register(at_transaction_event);
        process::at_exit_once(|| SESSION.with_borrow_mut(|session| session.set_counted(Channels::default())));
    });
    let bucket = Channels::bucket(&channel);
    SESSION.with_borrow_mut(|session| {
        session.uncommitted.push(Change::Listen(channel));
        session.set_counted(Channels(session.counted.0 | 1 << bucket));
    });
    let (Some(shared), Some(map)) = (AREA.get(), session::cluster_for(Scope::Cluster)) else { return Ok(()) };
    if shared.counts[bucket].load(SeqCst) & ANNOUNCED != 0 {
        return Ok(());
    }
    let mut is_complete = true;
    for node in map.others() {
        match failover::without_waiting(|| announce(&map, node.id, Channels::of([bucket]))) {
            // A server that starts or is promoted forwards all channels.
            Err(error) if failover::is_unavailable(&error) && is_stopped(node) => {
                is_complete = false;
                request_announcement();
            }
            outcome => outcome?,
        }
    }
    shared.counts[bucket].fetch_or(if is_complete { ANNOUNCED } else { 0 }, SeqCst);
    Ok(())
}

/// Whether a node's machine says that its server is not running. An unreachable one may still commit notifications.
fn is_stopped(node: &Node) -> bool {
    let is_refused = |address| {
        TcpStream::connect_timeout(&address, PROBE_TIMEOUT)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    (node.host.as_str(), node.port).to_socket_addrs().is_ok_and(|mut addresses| addresses.all(is_refused))
}

/// After UNLISTEN or DISCARD ALL.
pub fn unlisten(channel: Option<String>) {
    if has_listened() && server::transaction_level() == 1 {
        SESSION.with_borrow_mut(|session| session.uncommitted.push(Change::Unlisten(channel)));
    }
}

pub fn announce(map: &ClusterMap, node: NodeId, channels: Channels) -> Result<(), OrochiError> {
    side::to(node)?.request(&Request::Subscribe { node: map.me, channels }).map(drop)
}

/// Whether some node may not know this one's channels: it was unreachable, or has just joined.
pub fn is_announcement_due(map: &ClusterMap) -> bool {
    AREA.get().is_some_and(|shared| shared.announced_version.load(SeqCst) != map.version) && channels().0 != 0
}

pub fn set_announced(version: u64) {
    AREA.get().inspect(|shared| shared.announced_version.store(version, SeqCst));
}

pub fn request_announcement() {
    set_announced(0);
}

#[pg_guard]
extern "C-unwind" fn at_transaction_event(event: Event) {
    if exhaustion::is_exiting() || ![Event::Commit, Event::Abort].contains(&event) {
        return;
    }
    SESSION.with_borrow_mut(|session| {
        if session.uncommitted.is_empty() {
            return;
        }
        for change in std::mem::take(&mut session.uncommitted) {
            match change {
                _ if event == Event::Abort => {}
                Change::Listen(channel) => drop(session.channels.insert(channel)),
                Change::Unlisten(Some(channel)) => drop(session.channels.remove(&channel)),
                Change::Unlisten(None) => session.channels.clear(),
            }
        }
        session.set_counted(Channels::of(session.channels.iter().map(|channel| Channels::bucket(channel))));
    });
}
