//! A thread that tests whether this server can accept a login and write.
//!
//! Only proof counts as a defect. A slow login or a full connection table is load, which a failover would only move.

use super::fence::peers::Peers;
use crate::cluster::membership::directory::Identity;
use crate::cluster::membership::link;
use crate::cluster::sys::client::remote::Remote;
use crate::pg::server::{disk, postmaster, process, recovery};
use orochi_raft::failover::controller::Settings;
use orochi_raft::failover::vitals::Defect;
use orochi_raft::failover::wal::file_names;
use orochi_raft::runtime::lock;
use orochi_raft::types::Address;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A volume of tables with less free space is full.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// A full connection table, and a wrong password: during a rotation the password file lags behind, which clients do not notice.
const HARMLESS_SQLSTATES: [&str; 2] = [" 53300: ", " 28P01: "];

#[derive(Default)]
struct Shared {
    /// `orochi.failover_timeout`, which only the main thread can read.
    timeout: Option<Duration>,
    defect: Option<Defect>,
    is_lasting: bool,
    writing_since: Option<Instant>,
}

/// Dropping it ends the thread.
pub struct Probe(Arc<Mutex<Shared>>);

impl Probe {
    pub fn start(identity: Identity) -> io::Result<Self> {
        let shared = Arc::default();
        let (weak, prober) = (Arc::downgrade(&shared), Prober { identity, admitted_at: None });
        process::spawn_thread("orochi probe", move || prober.run(&weak))?;
        Ok(Self(shared))
    }

    /// The latest defect, and whether probes have failed for the failover timeout.
    pub fn result(&self, settings: &Settings) -> (Option<Defect>, bool) {
        let mut shared = lock(&self.0);
        shared.timeout = Some(settings.failover_timeout);
        if shared.writing_since.is_some_and(|since| since.elapsed() > settings.stall_timeout()) {
            return (Some(Defect::Stalled), true);
        }
        (shared.defect, shared.is_lasting)
    }
}

struct Prober {
    identity: Identity,
    /// A failed login proves nothing unless one has succeeded: the server may have no route to its own address.
    admitted_at: Option<Address>,
}

impl Prober {
    fn run(mut self, shared: &Weak<Mutex<Shared>>) {
        let (mut passed_at, mut failing_since): (Option<Instant>, Option<Instant>) = (None, None);
        while let Some(shared) = shared.upgrade() {
            let timeout = lock(&shared).timeout;
            if let Some(timeout) = timeout.filter(|timeout| passed_at.is_none_or(|at| at.elapsed() > *timeout / 2)) {
                let began = Instant::now();
                let defect = self.test(&shared, timeout);
                failing_since = defect.and(failing_since.or(Some(began)));
                passed_at = if defect.is_none() { Some(began) } else { passed_at };
                // A server that keeps crashing on a full disk never runs for the timeout.
                let is_lasting = failing_since.is_some_and(|since| passed_at.is_none() || since.elapsed() >= timeout);
                let mut shared = lock(&shared);
                (shared.defect, shared.is_lasting) = (defect, is_lasting);
            }
            std::thread::sleep(POLL_INTERVAL * if failing_since.is_some() { 2 } else { 1 });
        }
    }

    fn test(&mut self, shared: &Mutex<Shared>, timeout: Duration) -> Option<Defect> {
        let address = match Peers::read() {
            Some(peers) => peers.get(self.identity.member).filter(|_| peers.has_replicas())?.into(),
            None => self.admitted_at.clone()?,
        };
        lock(shared).writing_since = Some(Instant::now());
        let defect = test_volumes().or_else(|| postmaster::is_shutting_down().then_some(Defect::ShuttingDown));
        lock(shared).writing_since = None;
        defect.or_else(|| self.test_login(address, timeout))
    }

    fn test_login(&mut self, address: Address, timeout: Duration) -> Option<Defect> {
        let (port, deadline, before) = (address.port.to_string(), Instant::now() + timeout, postmaster::blocked_at());
        let parameters = link::parameters(&address, &port, &self.identity.database, &self.identity.user);
        match Remote::try_login(&parameters, deadline) {
            Ok(()) => {
                self.admitted_at = Some(address);
                None
            }
            Err(_) if self.admitted_at != Some(address) => None,
            Err(failure) if HARMLESS_SQLSTATES.iter().any(|code| failure.message.contains(code)) => None,
            Err(_) if Instant::now() < deadline => Some(Defect::RefusesLogins),
            Err(_) => (before.is_some() && before == postmaster::blocked_at()).then_some(Defect::HungPostmaster),
        }
    }
}

fn test_volumes() -> Option<Defect> {
    let tablespaces = file_names(Path::new("pg_tblspc")).unwrap_or_default();
    test_volume("pg_wal", recovery::segment_size())
        .or_else(|| test_volume("base", MIN_FREE_BYTES))
        .or_else(|| tablespaces.iter().find_map(|oid| test_volume(&format!("pg_tblspc/{oid}"), MIN_FREE_BYTES)))
}

/// Writes an unnamed file, which neither a crash nor a backup can leave behind.
fn test_volume(path: &str, required: u64) -> Option<Defect> {
    if disk::free_bytes(path).is_some_and(|free| free < required) {
        return Some(Defect::DiskFull);
    }
    let file = File::options().write(true).custom_flags(libc::O_TMPFILE).open(path);
    match file.and_then(|mut file| file.write_all(&[0])).err()?.raw_os_error()? {
        libc::ENOSPC | libc::EDQUOT => Some(Defect::DiskFull),
        libc::EROFS | libc::EIO | libc::EACCES => Some(Defect::WriteFails),
        _ => None,
    }
}
