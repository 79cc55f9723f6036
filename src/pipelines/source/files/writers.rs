//! Decides whether a last line without a terminator is complete, or its writer has only paused.
//!
//! inotify reports whether the last write was followed by a close, also for processes of other users. It knows nothing
//! about the time before the worker started or about other machines; then the file's history and size decide.

use super::local::{Entry, SETTLE_TIME};
use super::mark::Mark;
use crate::pg::check_for_interrupts;
use std::collections::{HashMap, HashSet};
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MAX_DIRECTORIES: usize = 1024;
const MAX_FILES: usize = 100_000;
/// Buffered writers flush multiples of this size. Such a file gets more time.
const WRITE_BUFFER_BYTES: u64 = 4096;
const BUFFERED_SETTLE_TIME: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastLine {
    Complete,
    /// It will be complete if the file stays unchanged.
    Settling,
    WriterActive,
    /// The file has grown, and nothing tells whether its writer is done.
    WriterUnknown,
}

pub struct Writers {
    inotify: Option<File>,
    directories: HashMap<i32, PathBuf>,
    watched: HashSet<PathBuf>,
    /// Whether the last event of a file was a write rather than a close.
    is_open: HashMap<PathBuf, bool>,
}

impl Writers {
    pub fn new() -> Self {
        // SAFETY: a system call without pointers.
        let descriptor = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
        // SAFETY: the descriptor is new, so nothing else owns it.
        let inotify = (descriptor >= 0).then(|| unsafe { File::from_raw_fd(descriptor) });
        Self { inotify, directories: HashMap::new(), watched: HashSet::new(), is_open: HashMap::new() }
    }

    pub fn watch(&mut self, directory: &Path) {
        if let Some(inotify) = &self.inotify
            && self.directories.len() < MAX_DIRECTORIES
            && !self.watched.contains(directory)
            && let Ok(path) = CString::new(directory.as_os_str().as_bytes())
        {
            let events = libc::IN_MODIFY | libc::IN_CLOSE_WRITE | libc::IN_MOVE | libc::IN_DELETE;
            let flags = libc::IN_ONLYDIR | libc::IN_EXCL_UNLINK;
            // SAFETY: the descriptor is open, and the path is terminated and outlives the call.
            let watch = unsafe { libc::inotify_add_watch(inotify.as_raw_fd(), path.as_ptr(), events | flags) };
            if watch >= 0 {
                self.watched.insert(directory.into());
                self.directories.insert(watch, directory.into());
            }
        }
    }

    /// Applies the queued events.
    pub fn update(&mut self) {
        let (mut buffer, mut moved) = ([0; 4096], None);
        while let Some(Ok(length @ 1..)) = self.inotify.as_mut().map(|inotify| inotify.read(&mut buffer)) {
            check_for_interrupts();
            let mut rest = &buffer[..length];
            // Each is a `struct inotify_event`, followed by a name padded with NULs.
            while let Some((header, tail)) = rest.split_first_chunk::<16>() {
                let [watch, mask, cookie, length]: [u32; 4] = bytemuck::cast(*header);
                let name = tail[..length as usize].split(|byte| *byte == 0).next().unwrap_or_default();
                rest = &tail[length as usize..];
                if mask == libc::IN_Q_OVERFLOW || self.is_open.len() >= MAX_FILES {
                    self.is_open.clear();
                }
                let Some(directory) = self.directories.get(&watch.cast_signed()) else { continue };
                let path = directory.join(OsStr::from_bytes(name));
                let before = self.is_open.remove(&path);
                let after = match mask {
                    libc::IN_MODIFY => Some(true),
                    libc::IN_CLOSE_WRITE => Some(false),
                    libc::IN_MOVED_TO => moved.filter(|(from, _)| *from == cookie).map(|(_, is_open)| is_open),
                    _ => None,
                };
                self.is_open.extend(after.map(|is_open| (path, is_open)));
                if mask == libc::IN_MOVED_FROM {
                    moved = before.map(|is_open| (cookie, is_open));
                } else if mask == libc::IN_IGNORED {
                    self.watched.remove(directory);
                    self.directories.remove(&watch.cast_signed());
                }
            }
        }
    }

    /// `option` is the value of `last_line`.
    pub fn last_line(&self, entry: &Entry, mark: &Mark, option: Option<&str>) -> LastLine {
        let stat = &entry.stat;
        let has_grown = mark.file == stat.id && (mark.is_growing || mark.size.is_some_and(|size| size != stat.size));
        let settle_time = match (option, self.is_open.get(&entry.path)) {
            (Some("load"), _) => SETTLE_TIME,
            (Some("wait"), _) | (_, Some(true)) => return LastLine::WriterActive,
            (_, None) if has_grown => return LastLine::WriterUnknown,
            (_, None) if stat.size.is_multiple_of(WRITE_BUFFER_BYTES) => BUFFERED_SETTLE_TIME,
            _ => SETTLE_TIME,
        };
        if stat.idle_time() >= settle_time { LastLine::Complete } else { LastLine::Settling }
    }
}
