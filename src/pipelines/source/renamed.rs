//! Files that have another name than when they were read, as logs have after their rotation. Their checkpoints go with them.

use super::{file, glob};
use crate::pipelines::record::{Checkpoint, Checkpoints, FileId, Mark};
use std::collections::HashMap;
use std::io;
use std::path::PathBuf;

/// The file that a checkpoint was made of.
fn file_of(checkpoint: &Checkpoint) -> Option<FileId> {
    Mark::parse(checkpoint.mark.as_deref()?)?.file
}

/// Whether a file that is to be read from its beginning has been read under another name, or has taken that of one which was read.
pub fn is_suspected(name: &str, file: FileId, checkpoints: &Checkpoints) -> bool {
    let end = file.to_string();
    let is_of_file = |known: &Checkpoint| known.mark.as_ref().is_some_and(|mark| mark.ends_with(&end));
    checkpoints.get(name).and_then(file_of).is_some_and(|before| before != file)
        || checkpoints.iter().any(|(other, known)| other != name && is_of_file(known))
}

/// The checkpoints that change, all at once: one name may be left and taken. What has a name that was left begins anew.
pub fn checkpoints(pattern: &str, known: &Checkpoints) -> io::Result<Checkpoints> {
    let mut names: HashMap<FileId, Vec<PathBuf>> = HashMap::new();
    for path in glob::matches(pattern)? {
        if let Some(file) = path.metadata().ok().as_ref().and_then(FileId::of) {
            names.entry(file).or_default().push(path);
        }
    }
    let mut changed = Checkpoints::new();
    for (name, checkpoint) in known {
        let Some(paths) = file_of(checkpoint).and_then(|file| names.get(&file)) else { continue };
        // A file with several names is several files.
        let [path] = paths.as_slice() else { continue };
        let new_name = path.to_string_lossy();
        let is_there = known.get(new_name.as_ref()).is_some_and(|there| file_of(there) == file_of(checkpoint));
        if !is_there && file::is_as_read(path, checkpoint)? {
            changed.entry(name.clone()).or_insert(Checkpoint { position: 0, mark: None });
            changed.insert(new_name.into_owned(), checkpoint.clone());
        }
    }
    Ok(changed)
}
