//! Keeps the WAL archive free of gaps: a standby retains what its primary has not archived, and archives it after a promotion.

use super::Instructions;
use super::controller::Orders;
use super::fence::peers::Peers;
use super::findings::Finding;
use super::replay::{position, wal};
use crate::cluster::membership::changes::not_written;
use crate::cluster::membership::directory::Directory;
use crate::pg::error::OrRaise;
use crate::pg::server::replication::{self, Archiver};
use crate::pg::server::{self, disk, recovery, slots};
use orochi_raft::failover::archive::{Backlog, Queue};
use orochi_raft::failover::wal::Position;
use std::io;
use std::time::{Duration, Instant};

const SLOT: &str = "orochi_archive";
/// The primary's last [`Backlog`]. Backups skip both names.
const FILE: &str = "pgsql_tmp.backlog";
const UNARCHIVED: &str = "orochi_cluster/pgsql_tmp.unarchived";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For files that were set aside, while the archiver has no success.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// With less free space, only a few files are set aside.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// With `always`, each server archives everything.
fn is_enabled() -> bool {
    replication::setting(c"archive_mode") == "on"
}

/// Reports the files that this worker or `orochi_ctl prestart` has set aside.
pub fn unarchived() -> impl Iterator<Item = Finding> {
    let data = std::env::current_dir().unwrap_or_default();
    let of_prestart = format!("../{}.unarchived", data.file_name().unwrap_or_default().display());
    let places = [
        (
            UNARCHIVED.to_owned(),
            "The previous primary may have archived them. Delete those of which the archive has identical copies.",
        ),
        (
            of_prestart,
            "Repair the archive and run orochi_ctl archive-wal. Delete the files of which the archive has identical copies.",
        ),
    ];
    places.into_iter().filter_map(|(path, hint)| {
        let names = Queue::new(wal(), path.as_str().into()).unarchived().ok()?;
        let (count, first) = (names.len(), names.first()?);
        Some((
            format!("The archive has not accepted the WAL in {path}. Files: {count}, beginning with {first}.").into(),
            hint,
        ))
    })
}

/// Keeps the checkpoint that ends crash recovery out of the segment in which a standby may begin a new timeline.
///
/// A restore fetches that segment only under the new timeline's name. At such a checkpoint, PostgreSQL reads prepared
/// transactions from it under the old name, and fails. A clean shutdown switches segments by itself.
pub fn close_startup_segment() {
    if replication::setting(c"archive_mode") != "off"
        && !server::in_recovery()
        && Peers::read().is_some_and(|peers| peers.is_replicated())
    {
        replication::switch_wal();
    }
}

pub struct ArchiveMonitor {
    queue: Queue,
    inherited: Option<Backlog>,
    own: Option<Backlog>,
    archiver: Archiver,
    next_poll: Instant,
    next_retry: Instant,
}

impl ArchiveMonitor {
    pub fn load() -> Self {
        let (now, inherited) = (Instant::now(), Directory::default().read(FILE).ok());
        let queue = Queue::new(wal(), UNARCHIVED.into());
        let own = recovery::flushed().and_then(|end| queue.backlog(position(end)).ok());
        Self { queue, inherited, own, archiver: Archiver::default(), next_poll: now, next_retry: now }
    }

    /// For a primary's heartbeats.
    pub fn backlog(&self) -> Option<Backlog> {
        self.inherited.or(self.own).filter(|_| is_enabled())
    }

    pub fn maintain(&mut self, instructions: &Instructions) {
        let result = match recovery::flushed().map(position) {
            _ if !is_enabled() => self.retain(None),
            None => self.retain(instructions.upstream.as_ref().map_or(self.inherited, |it| it.backlog)),
            Some(end) => self.poll(end, &instructions.orders),
        };
        result.map_err(not_written).or_raise();
    }

    fn retain(&mut self, backlog: Option<Backlog>) -> io::Result<()> {
        if backlog != self.inherited {
            let directory = Directory::default();
            backlog.map_or_else(|| directory.delete(FILE), |backlog| directory.write(FILE, &backlog))?;
            self.inherited = backlog;
        }
        let replayed = || recovery::replayed().1 / recovery::segment_size() * recovery::segment_size();
        match (slots::find(SLOT), backlog.map(|backlog| backlog.lsn.min(replayed()))) {
            (None, Some(_)) => slots::create(SLOT),
            (Some(slot), lsn) if slot.is_invalidated || lsn.is_none() => slots::remove(SLOT),
            (Some(slot), Some(lsn)) if slot.restart_lsn != lsn => slots::retain_from(SLOT, lsn),
            _ => {}
        }
        Ok(())
    }

    fn poll(&mut self, end: Position, orders: &Orders) -> io::Result<()> {
        let now = Instant::now();
        if now < self.next_poll && !matches!(orders, Orders::Resign { .. }) {
            return Ok(());
        }
        self.next_poll = now + POLL_INTERVAL;
        if let Some(backlog) = self.inherited {
            self.queue.inherit(backlog, end)?;
            replication::wake_archiver();
            if wal().oldest()? > backlog.lsn {
                pgrx::warning!(
                    "orochi: this server lacks WAL that the previous primary had not archived; run orochi_ctl prestart there, or take a new base backup"
                );
            }
        }
        self.own = Some(self.queue.backlog(end)?);
        self.retain(None)?;
        let previous = std::mem::replace(&mut self.archiver, replication::archiver());
        let (has_archived, name) = (self.archiver.archived > previous.archived, &self.archiver.last_failed);
        if has_archived || now >= self.next_retry {
            self.next_retry = now + RETRY_INTERVAL;
            self.queue.begin_retries(has_archived)?;
        }
        let has_space = || disk::free_bytes(".").is_some_and(|free| free > MIN_FREE_BYTES);
        if self.archiver.failed > previous.failed && self.queue.set_aside(name, end.timeline, has_space())? {
            pgrx::log!(
                "orochi: could not archive {name}, which the previous primary may have archived; keeping it in {UNARCHIVED}"
            );
            replication::wake_archiver();
        }
        if self.queue.retry_next(has_archived)? {
            replication::wake_archiver();
        }
        Ok(())
    }
}
