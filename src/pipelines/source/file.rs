//! Files on the server: all that a path or a pattern names, new ones and lines that are appended included.

use super::{Context, Found, Source, glob, renamed, stretch};
use crate::pipelines::format::Layout;
use crate::pipelines::record::{Checkpoint, Checkpoints, FileId, HEAD, Mark, Place, Proof, Record, Trouble};
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

/// How often files are looked at that had nothing new.
const PAUSE: Duration = Duration::from_millis(500);
/// What shows the layout of a file.
const BEGINNING: usize = 64 << 10;
/// A last line without a newline is whole if nobody has written to the file for so long.
const SETTLED: Duration = Duration::from_secs(5);

/// What a file was when it was last found to have nothing new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Seen {
    inode: u64,
    size: u64,
    modified: (i64, i64),
    settled: bool,
    position: i64,
}

/// The files of a pipeline.
pub struct Files {
    context: Context,
    seen: HashMap<String, Seen>,
    /// Where to go on looking: each file is read as far as it goes, then it is the next one's turn.
    turn: PathBuf,
}

impl Files {
    pub fn new(context: Context) -> Self {
        Self { context, seen: HashMap::new(), turn: PathBuf::new() }
    }

    /// The next messages of a file.
    fn read(&mut self, path: &Path, name: &str, checkpoints: &Checkpoints) -> Result<Vec<Record>, Problem> {
        let file = open(path)?;
        let about = file.metadata()?;
        if !about.is_file() {
            let is_named = self.context.options.text("path") == Some(name);
            return if is_named { Err(Problem::Trouble(no_file(&about))) } else { Ok(Vec::new()) };
        }
        let settled = about
            .modified()
            .ok()
            .and_then(|time| SystemTime::now().duration_since(time).ok())
            .is_some_and(|age| age >= SETTLED);
        let seen = Seen {
            inode: about.ino(),
            size: about.size(),
            modified: (about.mtime(), about.mtime_nsec()),
            settled,
            position: checkpoints.get(name).map_or(-1, |known| known.position),
        };
        if self.seen.get(name) == Some(&seen) {
            return Ok(Vec::new());
        }
        let records = self.next(&file, &about, name, checkpoints, settled)?;
        if records.is_empty() {
            self.seen.insert(name.into(), seen);
        }
        Ok(records)
    }

    fn next(
        &self,
        file: &File,
        about: &Metadata,
        name: &str,
        checkpoints: &Checkpoints,
        settled: bool,
    ) -> Result<Vec<Record>, Problem> {
        let (size, identity) = (about.size(), FileId::of(about));
        let beginning = part(file, 0, BEGINNING)?;
        let whole = settled && beginning.len() as u64 >= size;
        let context = &self.context;
        let layout = Layout::of_file(context.format, &context.options, &context.columns, &beginning, whole)?;
        let Some(layout) = layout else { return Ok(Vec::new()) };
        let known = checkpoints.get(name).filter(|known| known.position > 0);
        let change = known.map(|known| check(file, size, &beginning, known, layout.has_lines())).transpose()?.flatten();
        let known = known.filter(|_| change.is_none());
        if known.is_none() && identity.is_some_and(|file| renamed::is_suspected(name, file, checkpoints)) {
            let moved = renamed::checkpoints(context.options.text("path").unwrap_or_default(), checkpoints)?;
            if !moved.is_empty() {
                return Err(Problem::Renamed(moved));
            }
        }
        if let Some(what) = change.filter(|_| context.options.text("on_replace") != Some("restart")) {
            return Err(Problem::Trouble(Trouble::failing(what)));
        }
        let position = known.map_or(layout.body as i64, |known| known.position);
        let mut head = beginning;
        head.truncate(HEAD);
        let place = Rc::new(Place { name: name.into(), layout, proof: Proof::Content(head, identity) });
        Ok(stretch::cut(&place, position, size, settled, |from, length| Ok::<_, Problem>(part(file, from, length)?))?.0)
    }
}

impl Source for Files {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Found, Trouble> {
        let pattern = self.context.options.text("path").unwrap_or_default().to_owned();
        let mut paths = glob::matches(&pattern)
            .map_err(|error| Trouble::failing(format!("could not look for files {pattern}: {error}")))?;
        if paths.is_empty() && !glob::is_pattern(&pattern) {
            return Err(Trouble::waiting(format!("file {pattern} does not exist")));
        }
        let turn = paths.partition_point(|path| *path < self.turn);
        paths.rotate_left(turn);
        // A file that cannot be read keeps no other from being read.
        let mut trouble = None;
        for path in paths {
            let name = path.to_string_lossy().into_owned();
            match self.read(&path, &name, checkpoints) {
                Ok(records) if records.is_empty() => self.turn = PathBuf::new(),
                Ok(records) => {
                    self.turn = path;
                    return Ok(Found::Messages(records));
                }
                Err(Problem::Trouble(found)) => {
                    trouble.get_or_insert(Trouble { what: format!("file {name}: {}", found.what), ..found });
                }
                Err(Problem::Renamed(moved)) => return Ok(Found::Starts(moved)),
                // It has been removed since.
                Err(Problem::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
                Err(Problem::Io(error)) => {
                    trouble.get_or_insert(Trouble::failing(format!("could not read file {name}: {error}")));
                }
            }
        }
        trouble.map_or(Ok(Found::Messages(Vec::new())), Err)
    }

    fn pause(&self) -> Duration {
        PAUSE
    }
}

enum Problem {
    Io(io::Error),
    Trouble(Trouble),
    /// These checkpoints have to be kept first.
    Renamed(Checkpoints),
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Trouble> for Problem {
    fn from(trouble: Trouble) -> Self {
        Self::Trouble(trouble)
    }
}

/// What to do about a path that was named and is not a file.
fn no_file(about: &Metadata) -> Trouble {
    Trouble::failing(match about.is_dir() {
        true => "it is a directory. Option \"path\" may end with /* for all files in it",
        false => "it is a pipe or a device. Pipelines read regular files",
    })
}

fn open(path: &Path) -> io::Result<File> {
    // A named pipe would keep the process until somebody writes to it.
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

/// Whether a file begins with what has been read up to a checkpoint.
pub fn is_as_read(path: &Path, known: &Checkpoint) -> io::Result<bool> {
    let file = open(path)?;
    Ok(check(&file, file.metadata()?.size(), &part(&file, 0, HEAD)?, known, false)?.is_none())
}

/// Up to `length` bytes of a file.
fn part(file: &File, position: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut bytes[filled..], position + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

/// What has happened to a file besides being appended to since its first `known.position` bytes were read.
fn check(file: &File, size: u64, beginning: &[u8], known: &Checkpoint, has_lines: bool) -> io::Result<Option<String>> {
    let position = known.position as u64;
    if size < position {
        return Ok(Some(format!("it has {size} bytes, of which {position} had been read: it was cut or replaced")));
    }
    let Some(mark) = known.mark.as_deref().and_then(Mark::parse) else { return Ok(None) };
    let tail = part(file, position.saturating_sub(mark.tail as u64), mark.tail)?;
    // The file may have been shorter when the mark was made.
    let head = &beginning[..beginning.len().min(mark.head)];
    if Mark::new(head, known.position, &tail, mark.file) != mark {
        return Ok(Some(format!("it was replaced or changed after {position} bytes of it had been read")));
    }
    let next = part(file, position, 1)?;
    let ended = tail.last().is_none_or(|byte| matches!(byte, b'\n' | b'\r' | 0));
    if has_lines && !ended && next.first().is_some_and(|byte| !matches!(byte, b'\n' | b'\r')) {
        return Ok(Some(format!("its last line was continued after {position} bytes of it had been read")));
    }
    Ok(None)
}
