//! Observes WAL replay on this server, and completes it before a promotion.

use crate::cluster::membership::directory::DIRECTORY;
use crate::pg::server::{recovery, replication};
use orochi_raft::failover::replay::{Obstacle, Received, ReplayTracker};
use orochi_raft::failover::wal::{Position, Wal};
use std::path::Path;
use std::time::{Duration, Instant};

/// Backups skip this file.
const FILE: &str = "pgsql_tmp.acknowledged";
/// Replay that has WAL to apply and makes no progress for this long is reported as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Each wakeup can cause a connection attempt and a log message.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);

pub fn wal() -> Wal {
    Wal {
        directory: "pg_wal".into(),
        page_size: pgrx::pg_sys::XLOG_BLCKSZ.into(),
        segment_size: recovery::segment_size(),
    }
}

pub fn position((timeline, lsn): (u32, u64)) -> Position {
    Position { timeline, lsn }
}

/// The obstacles that PostgreSQL reports.
fn known_obstacle() -> Option<Obstacle> {
    // Read first, so that a pause for settings that begins now is not mistaken for a user's.
    let is_paused = recovery::is_paused();
    let obstacles = [
        (recovery::has_target(), Obstacle::RecoveryTarget),
        (recovery::is_paused_for_settings(), Obstacle::InsufficientSettings),
        (is_paused, Obstacle::Paused),
        (recovery::has_apply_delay(), Obstacle::Delayed),
    ];
    obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
}

pub struct ReplayMonitor {
    pub tracker: ReplayTracker,
    /// The replay position, and since when it has been behind for no known reason.
    progress: (Position, Instant),
    woken_at: Option<Instant>,
}

impl ReplayMonitor {
    pub fn load() -> Self {
        let tracker = ReplayTracker::load(wal(), Path::new(DIRECTORY).join(FILE));
        Self { tracker, progress: (Position::default(), Instant::now()), woken_at: None }
    }

    /// During recovery: whether a promotion would succeed and lose nothing. `None` once it is under way.
    pub fn can_promote(&mut self) -> Option<bool> {
        if recovery::is_promotion_triggered() {
            return None;
        }
        let Some((timeline, chunk)) = recovery::last_received() else { return Some(false) };
        let received = Received { position: position((timeline, chunk.end)), has_streamed: !chunk.is_empty() };
        Some(self.tracker.advance(received, position(recovery::replayed())) && !recovery::has_target())
    }

    /// Whether replay is complete, if that is known, and what holds it back.
    pub fn observe(&mut self, in_recovery: bool) -> (Option<bool>, Option<Obstacle>) {
        if !in_recovery {
            return (recovery::flushed().and_then(|end| self.tracker.is_included_in(position(end)).ok()), None);
        }
        let (is_complete, obstacle, replayed) = (self.can_promote(), known_obstacle(), position(recovery::replayed()));
        if is_complete != Some(false) || obstacle.is_some() || replayed != self.progress.0 {
            self.progress = (replayed, Instant::now());
        }
        (is_complete, obstacle.or((self.progress.1.elapsed() > STALL_TIMEOUT).then_some(Obstacle::Stalled)))
    }

    /// Ends the waits that `pg_promote()` would end, without ending recovery.
    pub fn expedite(&mut self) {
        if self.can_promote() != Some(false) || self.woken_at.is_some_and(|at| at.elapsed() < WAKE_INTERVAL) {
            return;
        }
        self.woken_at = Some(Instant::now());
        match known_obstacle() {
            Some(Obstacle::Paused) => {
                pgrx::log!("orochi: resuming WAL replay for a failover");
                recovery::resume();
            }
            Some(Obstacle::Delayed) => {
                pgrx::log!("orochi: setting recovery_min_apply_delay to 0 for a failover");
                replication::configure(c"recovery_min_apply_delay", "0");
            }
            _ => recovery::wake(),
        }
    }
}
