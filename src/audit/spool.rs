//! Files for events that are not in the table yet. Writing them needs no transaction and no database connection.
//!
//! An operation appends a JSON line to its file whenever its state changes, and the last complete line counts. Each line says what
//! is true if the process dies next. The file is locked while the operation runs.
//!
//! I/O errors are only logged: a full disk must not prevent `drop_chunks` or a failover.

use super::backend::{self, Xid};
use super::event::{Event, Outcome, to_json};
use super::settings;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{core_settings, random};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ROOT: &str = "orochi_audit";
/// Backup tools skip this prefix. A copy of a running operation's file would report it as interrupted.
const DIRECTORY_PREFIX: &str = "pgsql_tmp.";
const MAX_FILES_PER_USER: usize = 1000;
/// A file without a complete line is given up after this time.
const EMPTY_FILE_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
pub struct Entry {
    pub event: Event,
    /// The event is in progress as long as this transaction is.
    pub xid: Option<Xid>,
    pub is_logged: bool,
}

impl Entry {
    pub fn logged(event: Event) -> Self {
        Self { event, xid: None, is_logged: true }
    }
}

/// The spool of one database.
pub struct Spool(PathBuf);

impl Spool {
    pub fn of(database: Oid) -> Self {
        Self(Path::new(ROOT).join(format!("{DIRECTORY_PREFIX}{}", database.to_u32())))
    }

    pub fn is_empty(&self) -> bool {
        list(&self.0).next().is_none()
    }

    /// A new, locked file.
    pub fn create(&self, user: Oid) -> Option<SpoolFile> {
        let prefix = format!("{}-", user.to_u32());
        let path = self.0.join(format!("{prefix}{:016x}", random::number()));
        let is_own = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
        let is_full = || list(&self.0).filter(is_own).count() >= MAX_FILES_PER_USER;
        let create = || {
            // No job empties the spool on a standby, or before ALTER EXTENSION UPDATE.
            if is_full() {
                list(&self.0).filter(|path| is_older(path, settings::retention())).for_each(|path| remove(&path));
                if is_full() {
                    return Err(io::Error::other(format!("the user has {MAX_FILES_PER_USER} events in the spool")));
                }
            }
            fs::create_dir_all(&self.0)?;
            let file = File::options().append(true).create_new(true).open(&path)?;
            file.lock().map(|()| file)
        };
        let file = checked(&path, create())?;
        Some(SpoolFile { path, file })
    }

    /// Each file with the current state of its events.
    pub fn read(&self) -> Vec<(PathBuf, Vec<Entry>)> {
        let files = list(&self.0).filter_map(|path| checked(&path, read_file(&path)).map(|entries| (path, entries)));
        files.filter(|(path, entries)| !entries.is_empty() || is_older(path, EMPTY_FILE_TIMEOUT)).collect()
    }
}

pub struct SpoolFile {
    pub path: PathBuf,
    file: File,
}

impl SpoolFile {
    /// `None` if the file has been imported.
    pub fn reopen(path: PathBuf) -> Option<Self> {
        let file = checked(&path, File::options().append(true).open(&path))?;
        Some(Self { path, file })
    }

    pub fn append(&mut self, entries: &[Entry]) {
        // The newline comes first, to end a line that was cut short.
        let lines: String = entries.iter().flat_map(|entry| ["\n".into(), to_json(entry)]).collect();
        checked(&self.path, self.file.write_all(lines.as_bytes()));
    }

    /// Makes the file and its directories durable.
    pub fn sync(&self) {
        if core_settings::fsync() {
            let sync = |path| File::open(Path::new(".").join(path))?.sync_all();
            checked(&self.path, self.path.ancestors().try_for_each(sync));
        }
    }
}

fn read_file(path: &Path) -> io::Result<Vec<Entry>> {
    let file = File::open(path)?;
    let is_locked = file.try_lock_shared().is_err();
    // An operation that changed nothing has just deleted and unlocked it.
    if file.metadata()?.nlink() == 0 {
        return Err(ErrorKind::NotFound.into());
    }
    let mut entries = BTreeMap::new();
    for line in BufReader::new(file).split(b'\n') {
        if let Ok(mut entry) = serde_json::from_slice::<Entry>(&line?) {
            if is_locked || entry.xid.is_some_and(Xid::is_in_progress) {
                (entry.event.result, entry.event.finished_at) = (Outcome::InProgress, None);
            }
            entries.insert(entry.event.event_id.clone(), entry);
        }
    }
    Ok(entries.into_values().collect())
}

pub fn remove(path: &Path) {
    checked(path, fs::remove_file(path));
}

/// Removes the spools of dropped databases. The databases are listed last, so that a new one keeps its spool.
pub fn remove_orphans(databases: impl FnOnce() -> Vec<Oid>) {
    let found: Vec<_> = list(Path::new(ROOT)).collect();
    let wanted: Vec<_> = databases().into_iter().map(|database| Spool::of(database).0).collect();
    for path in found.iter().filter(|path| !wanted.contains(path)) {
        checked(path, fs::remove_dir_all(path));
    }
}

fn list(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn is_older(path: &Path, age: Duration) -> bool {
    fs::metadata(path).and_then(|file| file.modified()).is_ok_and(|at| at.elapsed().is_ok_and(|elapsed| elapsed > age))
}

/// Logs an error, unless another process has removed the file.
fn checked<T>(path: &Path, result: io::Result<T>) -> Option<T> {
    if let Some(error) = result.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound) {
        backend::log(format!("could not access audit spool file \"{}\": {error}", path.display()));
    }
    result.ok()
}
