//! Reads segments and timeline histories in `pg_wal`.

use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// `SizeOfXLogShortPHD`, and `SizeOfXLogLongPHD` for the first page of a segment.
const PAGE_HEADER: u64 = 24;
const LONG_PAGE_HEADER: u64 = 40;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub timeline: u32,
    pub lsn: u64,
}

/// Sorted; empty if the directory does not exist.
pub fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// The timeline in the name of any WAL file.
pub(super) fn timeline_of(name: &str) -> Option<u32> {
    u32::from_str_radix(name.get(..8)?, 16).ok()
}

/// A server's `pg_wal`.
pub struct Wal {
    pub directory: PathBuf,
    pub page_size: u64,
    pub segment_size: u64,
}

impl Wal {
    /// `None` for other files.
    pub(super) fn segment_start(&self, name: &str) -> Option<Position> {
        let number = u64::from_str_radix(name.get(8..).filter(|digits| digits.len() == 16)?, 16).ok()?;
        let lsn = (number >> 32 << 32) | ((number & u64::from(u32::MAX)) * self.segment_size);
        Some(Position { timeline: timeline_of(name)?, lsn })
    }

    /// The start of the oldest segment.
    pub fn oldest(&self) -> io::Result<u64> {
        let names = file_names(&self.directory)?;
        Ok(names.iter().filter_map(|name| self.segment_start(name)).map(|start| start.lsn).min().unwrap_or(0))
    }

    /// Whether the WAL between two positions is only the beginning of a record. A WAL sender splits records at page
    /// boundaries, so a lost primary can leave one behind, which is never replayed.
    pub(super) fn is_partial_record(&self, start: Position, end: Position) -> bool {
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
    pub fn includes(&self, end: Position, position: Position) -> io::Result<bool> {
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

#[cfg(test)]
pub(super) mod scratch {
    use super::*;

    pub const PAGE: u64 = 8192;
    pub const SEGMENT: u64 = 4 * PAGE;

    pub struct Scratch(pub PathBuf);

    impl Scratch {
        pub fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("orochi-{name}-{}", std::process::id()));
            fs::create_dir_all(path.join("archive_status")).unwrap();
            Self(path)
        }

        pub fn wal(&self) -> Wal {
            Wal { directory: self.0.clone(), page_size: PAGE, segment_size: SEGMENT }
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}
