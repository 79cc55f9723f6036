//! Finds and opens the files of a COPY FROM or a load.

use super::errors;
use super::location::Location;
use super::object::Version;
use super::{local, s3};
use crate::objects::client::Objects;
use crate::objects::fault::FaultExt;
use crate::pg::check_for_interrupts;
use crate::pg::copy::client;
use crate::pg::copy::program::Program;
use crate::pg::error::OrochiError;
use crate::pg::storage::spool::Spool;
use orochi_formats::blob::Blob;
use orochi_formats::options::Format;
use orochi_formats::parquet_batches::Error;
use orochi_objects::Object;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub struct Input {
    /// Empty for a stream.
    pub name: String,
    /// `None` if it is unknown, or PostgreSQL's text or binary format.
    format: Option<Format>,
    source: Source,
}

#[derive(Clone)]
enum Source {
    Client,
    Program(CString),
    File(PathBuf),
    Object { bucket: String, version: Arc<Version> },
}

impl Source {
    fn object(bucket: &str, object: Object, format: Option<Format>) -> Self {
        let version = Version::new(Objects::in_bucket(bucket), object, format.unwrap_or(Format::Csv));
        Self::Object { bucket: bucket.into(), version: version.into() }
    }
}

impl Input {
    /// In the order of their names.
    pub fn list(
        location: &Location,
        format: Option<Format>,
        ignores_table_log: bool,
    ) -> Result<Vec<Self>, OrochiError> {
        let name = location.name();
        let mut inputs = match location {
            Location::Client => return Ok(vec![Self { name, format, source: Source::Client }]),
            Location::Program(command) => {
                return Ok(vec![Self { name, format, source: Source::Program(command.clone()) }]);
            }
            Location::File(path) => list_files(path, format, ignores_table_log)?,
            Location::S3 { bucket, key } => {
                let objects = list_objects(bucket, key, ignores_table_log).map_err(|problem| match problem {
                    s3::Problem::Store(fault) => fault.at(errors::could_not("read", format, &name)),
                    s3::Problem::Managed(table) => errors::managed(&table),
                })?;
                let input = |object: Object| Self {
                    name: format!("s3://{bucket}/{}", object.key),
                    format,
                    source: Source::object(bucket, object, format),
                };
                objects.into_iter().map(input).collect()
            }
        };
        inputs.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        if inputs.is_empty() { Err(errors::no_files(format, &name)) } else { Ok(inputs) }
    }

    /// The same file, with new buffers that suit the format.
    pub fn with_format(&self, format: Option<Format>) -> Self {
        let source = match &self.source {
            Source::Object { bucket, version } => Source::object(bucket, version.object.clone(), format),
            other => other.clone(),
        };
        Self { name: self.name.clone(), format, source }
    }

    /// A stream is stored in a temporary file first, since readers need random access.
    pub fn open(&self, columns: usize) -> Result<Arc<dyn Blob>, OrochiError> {
        Ok(match &self.source {
            Source::Client => Arc::new(Spool::fill(|write| client::receive(columns, write))?),
            Source::Program(command) => Arc::new(Spool::fill(|write| Program::read_all(command, write))?),
            Source::File(path) => Arc::new(LocalFile::open(path).map_err(|error| self.explain(error))?),
            Source::Object { version, .. } => version.clone(),
        })
    }

    pub fn explain(&self, error: impl Into<Error>) -> OrochiError {
        match &self.source {
            Source::Object { version, .. } if let Some(fault) = version.fault.get() => {
                fault.at(errors::could_not("read", self.format, &self.name))
            }
            _ => errors::read(self.format, &self.name, error),
        }
    }
}

fn list_files(path: &str, format: Option<Format>, ignores_table_log: bool) -> Result<Vec<Input>, OrochiError> {
    let inspect = |path: &Path| {
        let metadata = path.metadata()?;
        Ok(metadata.is_file().then(|| ((metadata.dev(), metadata.ino()), path.is_symlink(), path.to_owned())))
    };
    let local::Listing { mut files, mut problems } = local::list(path, ignores_table_log, inspect);
    // As in a pipeline, a file with several names is read once.
    files.sort_unstable();
    files.dedup_by_key(|file| file.0);
    let input = |(_, _, path): (_, _, PathBuf)| Input {
        name: path.to_string_lossy().into_owned(),
        format,
        source: Source::File(path),
    };
    Err(match problems.pop() {
        None => return Ok(files.into_iter().map(input).collect()),
        Some(local::Problem::Missing { .. }) => errors::no_files(format, path),
        Some(local::Problem::Managed(table)) => errors::managed(&table),
        Some(local::Problem::Unreadable { path, error }) => errors::read(format, &path.to_string_lossy(), error),
        Some(special @ local::Problem::Special(_)) => OrochiError::WrongObject { what: special.to_string() },
    })
}

/// Like a local path, a key is an object, else a directory, else a pattern.
fn list_objects(bucket: &str, key: &str, ignores_table_log: bool) -> Result<Vec<Object>, s3::Problem> {
    let is_directory = key.is_empty() || key.ends_with('/');
    let store = Objects::in_bucket(bucket);
    match (!is_directory).then(|| store.stat(key)) {
        Some(Ok(object)) => return Ok(vec![object]),
        Some(Err(fault)) if fault.is_transient() => return Err(fault.into()),
        // Depending on the policy, S3 also denies access to a key that does not exist.
        _ => {}
    }
    let first = store.list(key, None)?.into_iter().next();
    let dataset = match (first, key.find(['*', '?', '['])) {
        (Some(object), _) if object.key == key && object.bytes > 0 && !is_directory => return Ok(vec![object]),
        (None, Some(wildcard)) => s3::Dataset::new(bucket, &key[..wildcard], Some(&key[wildcard..]), ignores_table_log),
        _ => {
            s3::Dataset::new(bucket, &format!("{key}{}", if is_directory { "" } else { "/" }), None, ignores_table_log)
        }
    };
    let mut objects = Vec::new();
    dataset.scan(|files| objects.extend(files)).map(|()| objects)
}

struct LocalFile {
    file: File,
    size: u64,
}

impl LocalFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self { size: file.metadata()?.len(), file })
    }
}

impl Blob for LocalFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        check_for_interrupts();
        self.file.read_exact_at(buffer, offset)
    }
}
