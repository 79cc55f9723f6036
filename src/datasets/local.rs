//! Expands a path on the server: a file, a directory or a pattern. `**` does not follow symbolic links, which can form cycles.

use crate::pg::check_for_interrupts;
use orochi_formats::dataset::{LOG_DIRECTORIES, ManagedTable, Selection, Step, is_pattern};
use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// How many entries of a possible log directory are examined.
const MAX_LOG_ENTRIES: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("{kind} {path} does not exist")]
    Missing { kind: &'static str, path: String },
    #[error("could not read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{0} is not a regular file or a directory")]
    Special(String),
    #[error(transparent)]
    Managed(ManagedTable),
}

pub struct Listing<T> {
    pub files: Vec<T>,
    pub problems: Vec<Problem>,
}

/// `inspect` returns `None` for anything but a regular file. A single file is accepted wherever it is.
pub fn list<T>(path: &str, ignores_table_log: bool, inspect: fn(&Path) -> io::Result<Option<T>>) -> Listing<T> {
    let mut walk = Walk {
        listing: Listing { files: Vec::new(), problems: Vec::new() },
        inspect,
        tables: (!ignores_table_log).then(HashMap::new),
    };
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            walk.run(Path::new(path).components().collect(), &Selection::new("", "**").steps)
        }
        Ok(metadata) if metadata.is_file() => {
            walk.tables = None;
            walk.run(Path::new("/").join(relative(path)), &[]);
        }
        Ok(_) => walk.listing.problems.push(Problem::Special(path.into())),
        Err(error) if error.kind() == ErrorKind::NotFound && !is_pattern(path) => {
            walk.listing.problems.push(Problem::Missing { kind: "file", path: path.into() });
        }
        Err(_) => {
            walk.run("/".into(), &Selection::new("", &relative(path)).steps);
            // A pattern may match nothing yet, but the directory before its first wildcard must exist.
            let Listing { files, problems } = &mut walk.listing;
            let base = Path::new(path).ancestors().find(|base| !is_pattern(&base.to_string_lossy()));
            if let Some(base) = base.filter(|base| problems.is_empty() && files.is_empty() && !base.is_dir()) {
                problems.push(Problem::Missing { kind: "directory", path: base.display().to_string() });
            }
        }
    }
    walk.listing
}

/// An absolute path without leading and repeated slashes.
fn relative(path: &str) -> String {
    path.split('/').filter(|name| !name.is_empty()).collect::<Vec<_>>().join("/")
}

struct Walk<T> {
    listing: Listing<T>,
    inspect: fn(&Path) -> io::Result<Option<T>>,
    /// The table that each directory is within. `None` if tables are read like other directories.
    tables: Option<HashMap<PathBuf, Option<ManagedTable>>>,
}

impl<T> Walk<T> {
    fn run(&mut self, root: PathBuf, steps: &[Step]) {
        let mut pending = vec![(root, steps)];
        while let Some((path, steps)) = pending.pop() {
            check_for_interrupts();
            if let Err(error) = self.visit(&path, steps, &mut pending)
                && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
            {
                self.listing.problems.push(Problem::Unreadable { path, error });
            }
        }
    }

    fn visit<'a>(
        &mut self,
        path: &Path,
        steps: &'a [Step],
        pending: &mut Vec<(PathBuf, &'a [Step])>,
    ) -> io::Result<()> {
        match steps {
            [] => {
                let Some(file) = (self.inspect)(path)? else { return Ok(()) };
                match ManagedTable::revealed_by(&path.to_string_lossy())
                    .filter(|_| self.tables.is_some())
                    .or_else(|| self.table_around(path))
                {
                    Some(table) => self.listing.problems.push(Problem::Managed(table)),
                    None => self.listing.files.push(file),
                }
            }
            [Step::Literal(name), rest @ ..] => pending.push((path.join(name), rest)),
            [step, rest @ ..] => {
                let recurses = matches!(step, Step::Recurse);
                pending.extend(recurses.then(|| (path.to_owned(), rest)));
                for child in fs::read_dir(path)? {
                    let child = child?;
                    let is_directory =
                        if recurses { child.file_type().is_ok_and(|kind| kind.is_dir()) } else { !rest.is_empty() };
                    let name = child.file_name();
                    let name = name.to_string_lossy();
                    if step.matches(&name, is_directory) {
                        pending.push((child.path(), if recurses { steps } else { rest }));
                    } else if let Some(tables) = &mut self.tables
                        && name.starts_with('_')
                        && let Some(table) = ManagedTable::suggested_by(&path.join("").to_string_lossy(), &name)
                        && child.path().is_dir()
                    {
                        // The files of this directory are still pending, so they all see it.
                        tables.insert(path.into(), Some(table));
                    }
                }
            }
        }
        Ok(())
    }

    fn table_around(&mut self, file: &Path) -> Option<ManagedTable> {
        let tables = self.tables.as_mut()?;
        let unknown: Vec<_> =
            file.ancestors().skip(1).take_while(|directory| !tables.contains_key(*directory)).collect();
        for directory in unknown.into_iter().rev() {
            let outer = directory.parent().and_then(|parent| tables.get(parent)?.clone());
            tables.insert(directory.into(), outer.or_else(|| table_at(directory)));
        }
        tables.get(file.parent()?)?.clone()
    }
}

fn table_at(root: &Path) -> Option<ManagedTable> {
    LOG_DIRECTORIES.iter().map(|name| root.join(name)).filter(|log| log.is_dir()).find_map(|log| {
        let entries =
            fs::read_dir(&log).into_iter().flatten().take(MAX_LOG_ENTRIES).flatten().map(|entry| entry.path());
        std::iter::once(log.join("")).chain(entries).find_map(|path| ManagedTable::revealed_by(&path.to_string_lossy()))
    })
}
