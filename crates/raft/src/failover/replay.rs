//! Tracks the WAL that an in-sync standby has acknowledged, and checks that it has been replayed.
//!
//! PostgreSQL acknowledges WAL when it is flushed, but can end recovery earlier, and forgets the position at a restart.

use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// `SizeOfXLogShortPHD`, and `SizeOfXLogLongPHD` for the first page of a segment.
const PAGE_HEADER: u64 = 24;
const LONG_PAGE_HEADER: u64 = 40;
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub timeline: u32,
    pub lsn: u64,
}

/// The WAL receiver's flush position.
#[derive(Clone, Copy)]
pub struct Received {
    pub position: Position,
    /// False if this is only the position from which streaming was requested.
    pub has_streamed: bool,
}

/// A server's `pg_wal`.
pub struct Wal {
    pub directory: PathBuf,
    pub page_size: u64,
    pub segment_size: u64,
}

impl Wal {
    /// Whether the WAL between two positions is only the beginning of a record. A WAL sender splits records at page
    /// boundaries, so a lost primary can leave one behind, which is never replayed.
    fn is_partial_record(&self, start: Position, end: Position) -> bool {
        start.timeline == end.timeline
            && start.lsn < end.lsn
            && end.lsn.is_multiple_of(self.page_size)
            && self.record_length(start).is_ok_and(|length| {
                length > end.lsn - start.lsn - (self.header_bytes(end.lsn) - self.header_bytes(start.lsn))
            })
    }

    /// The total size of the page headers that begin before a position.
    fn header_bytes(&self, lsn: u64) -> u64 {
        lsn.div_ceil(self.page_size) * PAGE_HEADER + lsn.div_ceil(self.segment_size) * (LONG_PAGE_HEADER - PAGE_HEADER)
    }

    /// `xl_tot_len` of the record that follows a position.
    fn record_length(&self, Position { timeline, lsn }: Position) -> io::Result<u64> {
        let name = format!("{timeline:08X}{:08X}{:08X}", lsn >> 32, (lsn & u64::from(u32::MAX)) / self.segment_size);
        let (header, mut length) = (self.header_bytes(lsn + 1) - self.header_bytes(lsn), [0; 4]);
        File::open(self.directory.join(name))?.read_exact_at(&mut length, lsn % self.segment_size + header)?;
        Ok(u32::from_ne_bytes(length).into())
    }

    /// Whether the history that leads to `end` includes `position`.
    fn includes(&self, end: Position, position: Position) -> io::Result<bool> {
        if end.timeline <= position.timeline {
            return Ok(end.timeline == position.timeline && end.lsn >= position.lsn);
        }
        let history = fs::read(self.directory.join(format!("{:08X}.history", end.timeline)))?;
        let switch_point = String::from_utf8_lossy(&history).lines().find_map(|line| {
            let mut fields = line.split_whitespace();
            fields.next().filter(|timeline| timeline.parse() == Ok(position.timeline))?;
            let (high, low) = fields.next()?.split_once('/')?;
            Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
        });
        Ok(switch_point >= Some(position.lsn))
    }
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
        File::open(&self.file)?.sync_all()
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    const PAGE: u64 = 8192;
    const SEGMENT: u64 = 4 * PAGE;

    struct Scratch(PathBuf);

    impl Scratch {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("orochi-{name}-{}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Self(path)
        }

        fn tracker(&self, epoch: u64) -> ReplayTracker {
            let wal = Wal { directory: self.0.clone(), page_size: PAGE, segment_size: SEGMENT };
            let mut tracker = ReplayTracker::load(wal, self.0.join("acknowledged"));
            tracker.set_epoch(Some(epoch));
            tracker
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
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
