//! Passes a primary's archive queue to its successor.
//!
//! With `archive_mode = on`, a standby marks every file as archived. So the primary reports its [`Backlog`], and the
//! standby queues those files when it is promoted.
//!
//! The report can be a second old, and many archive commands fail for a file that they already have. That would block
//! the archiver forever, so an inherited file that fails is set aside, and retried after the files behind it.

use super::wal::{Position, Wal, file_names, timeline_of};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// A file is given up when it has failed this often after the archive accepted another.
const MAX_REJECTIONS: u8 = 3;
/// Bounds the copies on a volume that is short of space, because every file fails during an outage of the archive.
const MAX_SET_ASIDE: usize = 16;

/// The files that may be missing from the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Segments from this position on.
    pub lsn: u64,
    /// History files from this timeline on.
    pub history: u32,
}

fn history_of(name: &str) -> Option<u32> {
    timeline_of(name.strip_suffix(".history")?)
}

fn copy_durably(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    // PostgreSQL removes files with this prefix from pg_wal after a crash.
    let temporary = to.join("xlogtemp.0");
    fs::create_dir_all(to)?;
    fs::copy(from.join(name), &temporary)?;
    File::open(&temporary)?.sync_all()?;
    fs::rename(temporary, to.join(name))?;
    [to, &to.join("..")].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
}

#[derive(Default)]
struct Retry {
    is_queued: bool,
    due: Option<Due>,
    attempts: u64,
    rejections: u8,
}

#[derive(Clone, Copy)]
struct Due {
    /// The archive has accepted another file since the last attempt, so a failure is a rejection.
    counts: bool,
}

pub struct Queue {
    wal: Wal,
    status: PathBuf,
    /// Holds the files that were set aside.
    unarchived: PathBuf,
    retries: BTreeMap<String, Retry>,
}

impl Queue {
    pub fn new(wal: Wal, unarchived: PathBuf) -> Self {
        Self { status: wal.directory.join("archive_status"), wal, unarchived, retries: BTreeMap::new() }
    }

    fn is_ready(&self, name: &str) -> bool {
        self.status.join(format!("{name}.ready")).exists()
    }

    fn mark(&self, name: &str, is_ready: bool) -> io::Result<()> {
        let suffixes = if is_ready { ["done", "ready"] } else { ["ready", "done"] };
        let [from, to] = suffixes.map(|suffix| self.status.join(format!("{name}.{suffix}")));
        match fs::rename(from, &to) {
            Err(error) if error.kind() == ErrorKind::NotFound => File::create(to).map(drop),
            result => result,
        }
    }

    /// The files that were set aside, and are not known to be archived.
    pub fn unarchived(&self) -> io::Result<Vec<String>> {
        Ok(file_names(&self.unarchived)?.into_iter().filter(|name| timeline_of(name).is_some()).collect())
    }

    fn awaiting_retry(&self) -> impl Iterator<Item = &str> {
        self.retries.iter().filter(|(_, retry)| retry.rejections < MAX_REJECTIONS).map(|(name, _)| name.as_str())
    }

    /// Of a primary that has flushed its WAL up to `end`.
    pub fn backlog(&self, end: Position) -> io::Result<Backlog> {
        let mut backlog = Backlog { lsn: end.lsn - end.lsn % self.wal.segment_size, history: end.timeline + 1 };
        let names = file_names(&self.status)?;
        for name in names.iter().filter_map(|name| name.strip_suffix(".ready")).chain(self.awaiting_retry()) {
            backlog.lsn = self.wal.segment_start(name).map_or(backlog.lsn, |start| start.lsn.min(backlog.lsn));
            backlog.history = history_of(name).map_or(backlog.history, |timeline| timeline.min(backlog.history));
        }
        Ok(backlog)
    }

    /// After a promotion: of the earlier timelines that lead to `end`, queues exactly the files of the backlog.
    pub fn inherit(&self, backlog: Backlog, end: Position) -> io::Result<()> {
        let names = file_names(&self.wal.directory)?;
        let is_partial = |name: &&String| name.ends_with(".partial");
        let newest_partial = names.iter().filter(is_partial).max();
        for name in names.iter().filter(|name| timeline_of(name) < Some(end.timeline)) {
            // A rewind copies those of earlier promotions with their status. No restore reads them.
            if is_partial(&name) {
                if Some(name) != newest_partial {
                    self.mark(name, false)?;
                }
            } else if let Some(timeline) = history_of(name) {
                self.mark(name, timeline >= backlog.history)?;
            } else if let Some(start) = self.wal.segment_start(name) {
                let is_complete =
                    self.wal.includes(end, Position { lsn: start.lsn + self.wal.segment_size, ..start })?;
                self.mark(name, is_complete && start.lsn >= backlog.lsn)?;
            }
        }
        File::open(&self.status)?.sync_all()
    }

    /// Takes a file that has failed out of the queue, if it is older than `timeline`. Returns whether it did.
    pub fn set_aside(&mut self, name: &str, timeline: u32, has_space: bool) -> io::Result<bool> {
        if timeline_of(name).is_none_or(|it| it >= timeline) || !self.is_ready(name) {
            return Ok(false);
        }
        if !self.unarchived.join(name).exists() {
            if !has_space && self.awaiting_retry().count() >= MAX_SET_ASIDE {
                return Ok(false);
            }
            copy_durably(name, &self.wal.directory, &self.unarchived)?;
        }
        self.retries.entry(name.into()).or_default().is_queued = false;
        self.mark(name, false).map(|()| true)
    }

    /// Deletes the copies whose retry has succeeded, and makes the others due for another one.
    pub fn begin_retries(&mut self, is_archive_working: bool) -> io::Result<()> {
        let names = self.unarchived()?;
        self.retries.retain(|name, _| names.contains(name));
        for name in names {
            let (is_ready, mut retry) = (self.is_ready(&name), self.retries.remove(&name).unwrap_or_default());
            if retry.is_queued && !is_ready && is_archive_working {
                fs::remove_file(self.unarchived.join(name))?;
                continue;
            }
            if !retry.is_queued && retry.rejections < MAX_REJECTIONS {
                retry.due = Some(Due { counts: is_archive_working || retry.due.is_some_and(|due| due.counts) });
            }
            self.retries.insert(name, retry);
        }
        Ok(())
    }

    /// Queues one due file, unless others are waiting and the archiver makes no progress with them. Returns whether it did.
    ///
    /// The archiver takes older files first and spends seconds on each failure, so more retries at once would starve new WAL.
    pub fn retry_next(&mut self, has_progress: bool) -> io::Result<bool> {
        let due = self.retries.iter().filter_map(|(name, retry)| Some((retry.attempts, name, retry.due?)));
        let Some((_, name, due)) = due.min_by_key(|(attempts, ..)| *attempts) else { return Ok(false) };
        let is_retrying = self.retries.iter().any(|(name, retry)| retry.is_queued && self.is_ready(name));
        if is_retrying || !has_progress && file_names(&self.status)?.iter().any(|name| name.ends_with(".ready")) {
            return Ok(false);
        }
        let name = name.clone();
        // The administrator may have deleted the copy.
        if !self.unarchived.join(&name).exists() {
            self.retries.remove(&name);
            return Ok(false);
        }
        // The status keeps a checkpoint from removing the file, but the archiver removes a status without a file.
        self.mark(&name, true)?;
        if !self.wal.directory.join(&name).exists() {
            copy_durably(&name, &self.unarchived, &self.wal.directory)?;
            self.mark(&name, true)?;
        }
        let retry = self.retries.entry(name).or_default();
        let rejections = retry.rejections + u8::from(due.counts);
        *retry = Retry { is_queued: true, due: None, attempts: retry.attempts + 1, rejections };
        Ok(true)
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::failover::wal::scratch::{SEGMENT, Scratch};

    const END: Position = Position { timeline: 3, lsn: 5 * SEGMENT + 100 };

    fn segment(timeline: u32, number: u64) -> String {
        format!("{timeline:08X}{number:016X}")
    }

    /// Timeline 2 begins within segment 3, and timeline 3 within segment 5.
    fn promoted(scratch: &Scratch) -> Queue {
        let queue = Queue::new(scratch.wal(), scratch.0.join("unarchived"));
        let history = format!("1\t0/{:X}\n2\t0/{:X}\n", 3 * SEGMENT + 8, 5 * SEGMENT + 8);
        let segments = [(1, 1), (1, 2), (1, 3), (2, 3), (2, 4), (2, 5), (3, 5)].map(|(a, b)| segment(a, b));
        for name in segments.iter().map(String::as_str).chain(["00000002.history", "00000003.history"]) {
            fs::write(scratch.0.join(name), &history).unwrap();
        }
        queue
    }

    #[test]
    fn only_complete_segments_of_the_backlog_are_queued() {
        let scratch = Scratch::new("inherit");
        let (queue, backlog) = (promoted(&scratch), Backlog { lsn: 2 * SEGMENT, history: 2 });
        assert_eq!(queue.backlog(END).unwrap(), Backlog { lsn: 5 * SEGMENT, history: 4 });
        queue.mark(&segment(1, 1), true).unwrap();
        queue.inherit(backlog, END).unwrap();
        let ready: Vec<_> = file_names(&scratch.0).unwrap().into_iter().filter(|name| queue.is_ready(name)).collect();
        assert_eq!(ready, [segment(1, 2), "00000002.history".into(), segment(2, 3), segment(2, 4)]);
        assert_eq!(queue.backlog(END).unwrap(), backlog);
    }

    #[test]
    fn only_the_newest_partial_segment_stays_queued() {
        let scratch = Scratch::new("partial");
        let (queue, names) = (promoted(&scratch), [segment(1, 3), segment(2, 5)].map(|name| name + ".partial"));
        for name in &names {
            fs::write(scratch.0.join(name), "").unwrap();
            queue.mark(name, true).unwrap();
        }
        queue.inherit(Backlog { lsn: 5 * SEGMENT, history: 3 }, END).unwrap();
        assert_eq!(names.map(|name| queue.is_ready(&name)), [false, true]);
    }

    fn retry(queue: &mut Queue, is_archive_working: bool) -> bool {
        queue.begin_retries(is_archive_working).unwrap();
        queue.retry_next(is_archive_working).unwrap()
    }

    #[test]
    fn a_failed_file_is_kept_until_it_is_archived() {
        let scratch = Scratch::new("retry");
        let (mut queue, duplicate, missing) = (promoted(&scratch), segment(2, 3), segment(2, 4));
        queue.inherit(Backlog { lsn: 4 * SEGMENT, history: 3 }, END).unwrap();
        assert!(!queue.set_aside(&missing, 2, false).unwrap(), "a server's own files stay in the queue");
        for _ in 0..2 * MAX_REJECTIONS {
            assert!(queue.set_aside(&missing, 3, false).unwrap());
            fs::remove_file(scratch.0.join(&missing)).unwrap();
            assert!(retry(&mut queue, false));
        }
        queue.mark(&missing, false).unwrap();
        queue.mark(&duplicate, true).unwrap();
        for attempt in 0..=MAX_REJECTIONS {
            assert!(queue.set_aside(&duplicate, 3, false).unwrap());
            assert_eq!(retry(&mut queue, true), attempt < MAX_REJECTIONS);
        }
        assert_eq!(queue.unarchived().unwrap(), [duplicate]);
        assert_eq!(queue.backlog(END).unwrap().lsn, 5 * SEGMENT);
    }

    #[test]
    fn many_duplicates_do_not_starve_new_wal() {
        let scratch = Scratch::new("starve");
        let (mut queue, new) = (promoted(&scratch), segment(3, 99));
        let duplicates: Vec<_> = (10..10 + 2 * MAX_SET_ASIDE as u64).map(|number| segment(2, number)).collect();
        for (index, name) in duplicates.iter().enumerate() {
            fs::write(scratch.0.join(name), "").unwrap();
            queue.mark(name, true).unwrap();
            assert_eq!(queue.set_aside(name, 3, false).unwrap(), index < MAX_SET_ASIDE);
            assert!(index < MAX_SET_ASIDE || queue.set_aside(name, 3, true).unwrap());
        }
        for name in &duplicates {
            assert!(retry(&mut queue, false) && queue.is_ready(name), "each file gets its turn");
            queue.mark(&new, true).unwrap();
            assert!(!queue.retry_next(true).unwrap(), "one retry at a time");
            assert!(queue.set_aside(name, 3, false).unwrap());
            assert!(!retry(&mut queue, false), "new WAL comes first");
            queue.mark(&new, false).unwrap();
        }
    }
}
