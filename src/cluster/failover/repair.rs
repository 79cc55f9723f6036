//! Shuts down a standby that only `orochi_ctl prestart` can repair.

use super::Instructions;
use super::controller::Orders;
use super::replay::{position, wal};
use crate::cluster::membership::changes::not_written;
use crate::cluster::membership::directory::Directory;
use crate::pg::error::OrRaise;
use crate::pg::server::{self, postmaster, recovery, replication};
use orochi_raft::failover::vitals::Vitals;
use orochi_raft::failover::wal::Position;
use std::time::{Duration, Instant};

/// From `orochi_ctl`: prestart has run.
const PRESTART: &str = "pgsql_tmp.prestart";
/// The start time of the postmaster that followed.
const SUPERVISED: &str = "pgsql_tmp.supervised";
/// For `orochi_ctl`: the data must be replaced.
const CLONE: &str = "pgsql_tmp.clone";
/// Leaves time for `restore_command` to supply the WAL.
const STUCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Without prestart before this start, there is no reason to expect a restart after a shutdown.
fn is_supervised() -> bool {
    let (directory, start) = (Directory::default(), postmaster::start_time());
    if directory.contains(PRESTART) {
        return directory.write(SUPERVISED, &start).and_then(|()| directory.delete(PRESTART)).is_ok();
    }
    directory.read(SUPERVISED).is_ok_and(|time: i64| time == start)
}

/// Why streaming from a primary can never continue at a position.
fn dead_end(primary: &Vitals, replayed: Position) -> Option<&'static str> {
    let end = Position { timeline: primary.timeline?, lsn: u64::MAX };
    if matches!(wal().includes(end, replayed), Ok(false)) {
        return Some("it has diverged from the primary");
    }
    (primary.oldest_wal > replayed.lsn).then_some("the primary has removed WAL that it needs")
}

pub struct Repair {
    is_enabled: bool,
    /// The replay position, and since when replay has waited there for WAL.
    progress: (Position, Instant),
}

impl Repair {
    pub fn load() -> Self {
        Self { is_enabled: is_supervised(), progress: (Position::default(), Instant::now()) }
    }

    pub fn step(&mut self, instructions: &Instructions) {
        if !self.is_enabled || instructions.is_paused || !server::in_recovery() {
            return;
        }
        if recovery::is_paused_for_settings() {
            return self.shut_down("one of its settings is lower than the primary's");
        }
        let replayed = position(recovery::replayed());
        let is_dispensable = instructions.orders == Orders::Follow && instructions.replay_epoch.is_none();
        if !is_dispensable
            || replayed != self.progress.0
            || recovery::is_applying()
            || recovery::is_paused()
            || recovery::has_apply_delay()
        {
            self.progress = (replayed, Instant::now());
        } else if self.progress.1.elapsed() > STUCK_TIMEOUT
            && let Some(reason) = instructions.upstream.as_ref().and_then(|primary| dead_end(primary, replayed))
        {
            Directory::default().write(CLONE, &reason).map_err(not_written).or_raise();
            self.shut_down(reason);
        }
    }

    fn shut_down(&mut self, reason: &str) {
        pgrx::log!("orochi: shutting down this standby for a repair by orochi_ctl prestart, because {reason}");
        replication::shut_down();
        self.is_enabled = false;
    }
}
