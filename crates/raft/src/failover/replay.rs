//! Tracks the WAL that an in-sync standby has acknowledged, and checks that it has been replayed.
//!
//! PostgreSQL acknowledges WAL when it is flushed, but can end recovery earlier, and forgets the position at a restart.

use super::wal::{Position, Wal};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The file is overwritten in place, within one disk sector.
const FILE_SIZE: usize = 128;

/// Why a standby does not replay all WAL that it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// Even one that is never reached: the promotion would then fail.
    RecoveryTarget,
    InsufficientSettings,
    Paused,
    Delayed,
    /// Any other cause, such as a recovery conflict or corrupt WAL.
    #[serde(other)]
    Stalled,
}

impl Obstacle {
    /// Whether a failover removes it, as `pg_promote()` would.
    pub fn is_removable(self) -> bool {
        matches!(self, Self::Paused | Self::Delayed)
    }
}

/// The WAL receiver's flush position.
#[derive(Clone, Copy)]
pub struct Received {
    pub position: Position,
    /// False if this is only the position from which streaming was requested.
    pub has_streamed: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Acknowledged {
    /// The epoch in which this server is or was the in-sync standby.
    epoch: Option<u64>,
    position: Option<Position>,
}

pub struct ReplayTracker {
    wal: Wal,
    file: PathBuf,
    acknowledged: Acknowledged,
    saved: Acknowledged,
}

impl ReplayTracker {
    pub fn load(wal: Wal, file: PathBuf) -> Self {
        let saved = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        Self { wal, file, acknowledged: saved, saved }
    }

    /// With `None`, no commit depends on this server, and the position is forgotten.
    pub fn set_epoch(&mut self, epoch: Option<u64>) {
        if epoch.is_none() || epoch != self.acknowledged.epoch {
            self.acknowledged = Acknowledged { epoch, position: None };
        }
    }

    /// During recovery: notes the received WAL, and returns whether all acknowledged records have been replayed.
    pub fn advance(&mut self, received: Received, replayed: Position) -> bool {
        let required = self.acknowledged.position.get_or_insert(received.position);
        let is_same_timeline = required.timeline == received.position.timeline;
        let is_newer = if is_same_timeline { received.position.lsn > required.lsn } else { received.has_streamed };
        if is_newer {
            *required = received.position;
        }
        if self.wal.is_partial_record(replayed, *required) {
            *required = replayed;
        }
        replayed.timeline == required.timeline && replayed.lsn >= required.lsn
    }

    /// After recovery: whether the WAL that ends here includes all acknowledged records.
    pub fn is_included_in(&self, end: Position) -> io::Result<bool> {
        self.acknowledged.position.map_or(Ok(true), |position| self.wal.includes(end, position))
    }

    /// Does not sync: the position that survives a power failure is still a lower bound.
    pub fn save(&mut self) -> io::Result<()> {
        let value = self.acknowledged.epoch.map(|_| self.acknowledged).unwrap_or_default();
        if value != self.saved {
            let mut bytes = serde_json::to_vec(&value)?;
            bytes.resize(FILE_SIZE, b' ');
            File::options().write(true).create(true).truncate(false).open(&self.file)?.write_all_at(&bytes, 0)?;
            self.saved = value;
        }
        Ok(())
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.save()?;
        File::open(&self.file)?.sync_all()?;
        // The file may be new.
        File::open(self.file.with_file_name("."))?.sync_all()
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::failover::wal::scratch::{PAGE, SEGMENT, Scratch};

    impl Scratch {
        fn tracker(&self, epoch: u64) -> ReplayTracker {
            let mut tracker = ReplayTracker::load(self.wal(), self.0.join("acknowledged"));
            tracker.set_epoch(Some(epoch));
            tracker
        }
    }

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline, lsn }
    }

    fn received(timeline: u32, lsn: u64, has_streamed: bool) -> Received {
        Received { position: at(timeline, lsn), has_streamed }
    }

    #[test]
    fn only_a_partial_record_may_remain() {
        let scratch = Scratch::new("partial");
        let segment = File::create(scratch.0.join("000000010000000000000001")).unwrap();
        for (start, header, end, capacity) in [
            (104, 0, PAGE, PAGE - 104),
            (0, 40, PAGE, PAGE - 40),
            (PAGE, 24, 3 * PAGE, 2 * PAGE - 48),
            (SEGMENT - 8, 0, SEGMENT + PAGE, PAGE - 32),
        ] {
            for length in [0, capacity, capacity + 1] {
                segment.write_all_at(&(length as u32).to_ne_bytes(), start + header).unwrap();
                let is_complete = scratch.tracker(0).advance(received(1, SEGMENT + end, true), at(1, SEGMENT + start));
                assert_eq!(is_complete, length > capacity, "{length} bytes at {start}");
            }
        }
    }

    #[test]
    fn the_position_survives_restarts_and_promotions() {
        let scratch = Scratch::new("restart");
        let mut tracker = scratch.tracker(3);
        assert!(!tracker.advance(received(1, 0x500, true), at(1, 0x100)));
        tracker.sync().unwrap();
        let mut tracker = scratch.tracker(3);
        assert!(!tracker.advance(received(1, 0, false), at(1, 0x400)));
        assert!(!tracker.advance(received(2, 0, false), at(2, 0x900)), "it has diverged");
        assert!(tracker.advance(received(1, 0, false), at(1, 0x500)));
        for (switch_point, expected) in [("0/4F8", false), ("0/500", true)] {
            fs::write(scratch.0.join("00000003.history"), format!("1\t{switch_point}\ta\n\n2\t0/800\tb\n")).unwrap();
            assert_eq!(tracker.is_included_in(at(3, 0x900)).unwrap(), expected);
        }
        assert!(scratch.tracker(4).is_included_in(at(1, 0)).unwrap());
    }
}
