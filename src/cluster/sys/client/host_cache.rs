//! The last known addresses of host names, shared by the processes of a server.
//!
//! libpq resolves names with a blocking call, which takes 5 seconds for each silent name server. A [`Resolver`] thread does that instead,
//! and connections pass its results as `hostaddr`. TLS and the password file still use the name.

use crate::pg::server::{durable, process};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{env, fs, io};

/// Survives a restart, but backup tools skip it.
const FILE: &str = "orochi_cluster/pgsql_tmp.hosts";
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// PostgreSQL truncates `primary_conninfo` at 1,024 bytes, so longer lists are left to libpq.
const MAX_PARAMETER_BYTES: usize = 600;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Entry {
    addresses: Vec<String>,
    /// The latest lookup has failed.
    is_stale: bool,
}

fn read() -> BTreeMap<String, Entry> {
    fs::read(FILE).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn write(entries: &BTreeMap<String, Entry>) -> io::Result<()> {
    durable::replace(FILE, |_| serde_json::to_vec(entries).map_err(io::Error::from))
}

/// For a server without a resolver, whose addresses would never be updated.
pub fn clear() {
    let _ = fs::remove_file(FILE);
}

fn is_cacheable(host: &str) -> bool {
    !host.starts_with(['/', '@'])
        && host.parse::<IpAddr>().is_err()
        && ["PGHOSTADDR", "PGSERVICE"].iter().all(|name| env::var_os(name).is_none())
}

/// libpq's `host` and `hostaddr`, as lists of equal length. Any thread may call it.
pub fn parameters(host: &str) -> Option<[String; 2]> {
    let addresses = is_cacheable(host).then(read)?.remove(host)?.addresses;
    let (hosts, addresses) = (vec![host; addresses.len()].join(","), addresses.join(","));
    (hosts.len() + addresses.len() <= MAX_PARAMETER_BYTES).then_some([hosts, addresses])
}

/// Blocks only for a name that is not cached.
pub fn socket_addresses(host: &str, port: u16) -> Vec<SocketAddr> {
    let hosts = read().remove(host).map_or_else(|| vec![host.into()], |entry| entry.addresses);
    hosts.iter().filter_map(|host| (host.as_str(), port).to_socket_addrs().ok()).flatten().collect()
}

/// The cached names that no longer resolve.
pub fn stale_names() -> impl Iterator<Item = String> {
    read().into_iter().filter(|(_, entry)| entry.is_stale).map(|(name, _)| name)
}

fn look_up(host: &str, known: Option<&Entry>) -> Option<Entry> {
    let text = |address| match address {
        SocketAddr::V6(scoped) if scoped.scope_id() != 0 => format!("{}%{}", scoped.ip(), scoped.scope_id()),
        address => address.ip().to_string(),
    };
    let found = Vec::from_iter((host, 0).to_socket_addrs().into_iter().flatten().map(text));
    let is_stale = found.is_empty();
    // Name servers rotate their answers, and each change restarts the WAL receiver.
    let is_same = known.is_some_and(|known| BTreeSet::from_iter(&known.addresses) == BTreeSet::from_iter(&found));
    Some(Entry { addresses: if is_stale || is_same { known?.addresses.clone() } else { found }, is_stale })
}

/// Keeps the cache up to date. Nothing is written after it has been dropped.
pub struct Resolver {
    is_stopped: Arc<Mutex<bool>>,
}

impl Resolver {
    /// `hosts` runs on the new thread.
    pub fn start(hosts: fn() -> BTreeSet<String>) -> io::Result<Self> {
        let is_stopped = Arc::new(Mutex::new(false));
        let shared = is_stopped.clone();
        process::spawn_thread("orochi resolver", move || {
            while refresh(&hosts(), &shared) {
                std::thread::sleep(REFRESH_INTERVAL);
            }
        })?;
        Ok(Self { is_stopped })
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        *self.is_stopped.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

/// Returns whether to continue.
fn refresh(hosts: &BTreeSet<String>, is_stopped: &Mutex<bool>) -> bool {
    let known = read();
    let names = hosts.iter().filter(|host| is_cacheable(host));
    let entries = names.filter_map(|host| Some((host.clone(), look_up(host, known.get(host))?))).collect();
    let is_stopped = is_stopped.lock().unwrap_or_else(PoisonError::into_inner);
    if !*is_stopped && known != entries && write(&entries).is_err() {
        clear();
    }
    !*is_stopped
}
