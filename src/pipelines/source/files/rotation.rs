//! Log rotation: moves each checkpoint to the file that now has the content that was read.
//!
//! A renamed file is recognized by its identity. A copy is recognized by its content, if the original was then truncated
//! or replaced, or was removed after compression. Any other copy is a new file.

use super::local::Entry;
use super::mark::{Comparison, FileId, Mark, SAMPLE_BYTES, Sample};
use crate::pipelines::source::{Checkpoint, Checkpoints};
use orochi_formats::blob::Content;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Bounds the comparisons per new file when many files start alike.
const MAX_CANDIDATES: usize = 16;

/// Keeps one name per file, so that links are not read twice: the one that is furthest, else the real one.
pub fn deduplicate(entries: &mut Vec<Entry>, checkpoints: &Checkpoints) {
    let rank = |entry: &Entry| {
        let own = checkpoints.get(&entry.name).filter(|known| Mark::of(Some(known)).file == entry.stat.id);
        (own.map_or(0, |known| -known.position), entry.is_outside, entry.is_symlink)
    };
    entries.sort_unstable_by(|a, b| {
        a.stat.inode.cmp(&b.stat.inode).then_with(|| (rank(a), &a.name).cmp(&(rank(b), &b.name)))
    });
    entries.dedup_by_key(|entry| entry.stat.inode);
}

#[derive(Default)]
pub struct Plan {
    /// To be committed together, since one name may be both vacated and taken.
    pub moves: Checkpoints,
    /// Files that do not start with what was read under their name.
    pub replaced: HashSet<String>,
    /// Fresh copies, whose original may be about to be truncated or removed.
    pub deferred: HashSet<String>,
}

/// A checkpoint that another file may take over.
#[derive(Clone, Copy)]
struct Original<'a> {
    name: &'a str,
    position: i64,
    mark: Mark,
}

/// Checkpoints by the state of the file under their name.
#[derive(Default)]
struct Index<'a> {
    renamed: HashMap<FileId, Original<'a>>,
    replaced: HashMap<Sample, Vec<Original<'a>>>,
    removed: HashMap<Sample, Vec<Original<'a>>>,
    /// The size of the largest intact file with each head.
    intact: HashMap<Sample, u64>,
    head_lengths: BTreeSet<usize>,
}

enum Kinship<'a> {
    Renamed(Original<'a>),
    Compressed(Original<'a>),
    Copied(Original<'a>),
    Undecided,
    New,
}

/// `changed` are those of the `listed` files that need a look. `None` if files were renamed meanwhile.
pub fn plan(
    listed: &HashMap<&str, &Entry>,
    changed: &[&Entry],
    checkpoints: &Checkpoints,
    restart: bool,
) -> Option<Plan> {
    let (mut plan, mut unknown) = (Plan::default(), Vec::new());
    for &entry in changed {
        let mark = Mark::of(checkpoints.get(&entry.name));
        let compare = || mark.compare(&entry.open()?.1, checkpoints[&entry.name].position);
        match mark.has_content().then(compare) {
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => return None,
            Some(Ok(Comparison::Differs)) => drop(plan.replaced.insert(entry.name.clone())),
            Some(_) if mark.file == entry.stat.id => continue,
            _ => {}
        }
        unknown.push(entry);
    }
    if unknown.is_empty() {
        return Some(plan);
    }
    let index = Index::new(listed, &plan.replaced, checkpoints);
    let outside = if restart { siblings(listed, &plan.replaced, checkpoints) } else { Vec::new() };
    // When each log was last written before its rotation, by the family of its new name.
    let (mut rotated, mut unread) = (HashMap::new(), Vec::new());
    for entry in unknown.into_iter().chain(&outside) {
        let own = Mark::of(checkpoints.get(&entry.name));
        let continues = own.has_content() && !entry.is_outside && !plan.replaced.contains(&entry.name);
        let (original, vacates) = match index.kinship(entry, continues) {
            Ok(Kinship::Renamed(original)) => (original, true),
            Ok(Kinship::Compressed(original)) => {
                (original, listed.get(original.name).is_none_or(|now| now.stat.id != original.mark.file))
            }
            // This could also be a backup before an edit, so `on_replace` decides about the original.
            Ok(Kinship::Copied(original)) => (original, false),
            Err(error) if error.kind() == ErrorKind::NotFound && !plan.replaced.is_empty() => return None,
            Ok(Kinship::Undecided) | Err(_) if entry.stat.is_fresh() => {
                plan.deferred.insert(entry.name.clone());
                continue;
            }
            Ok(Kinship::New) if !continues => {
                unread.push(entry);
                continue;
            }
            _ => continue,
        };
        let is_rotation = plan.replaced.contains(original.name) || entry.name.starts_with(original.name);
        if is_rotation && family(original.name) != family(&entry.name) {
            let latest = rotated.entry(family(&entry.name)).or_insert(entry.stat.modified);
            *latest = entry.stat.modified.max(*latest);
        }
        let mut mark = Mark { file: entry.stat.id, is_outside: entry.is_outside, ..original.mark };
        if mark.file != original.mark.file {
            (mark.size, mark.is_growing) = (None, false);
        }
        plan.moves.insert(entry.name.clone(), mark.at(original.position));
        if vacates {
            plan.moves.entry(original.name.into()).or_default();
        }
    }
    // Generations that were written and rotated between two scans. They may have taken the names of expired ones.
    for entry in unread {
        let is_later = rotated.get(&family(&entry.name)).is_some_and(|time| entry.stat.modified >= *time);
        if is_later && (entry.stat.id.is_none() || entry.stat.id != Mark::of(checkpoints.get(&entry.name)).file) {
            let mark = Mark { file: entry.stat.id, is_outside: entry.is_outside, ..Mark::default() };
            plan.moves.insert(entry.name.clone(), mark.at(0));
        }
    }
    for name in plan.replaced.difference(&plan.deferred).filter(|name| restart || listed[name.as_str()].is_outside) {
        plan.moves.entry(name.clone()).or_insert(Checkpoint::at(0));
    }
    Some(plan)
}

/// What the generations of a log have in common: the directory, and the name without numbers and compression.
fn family(path: &str) -> (&str, String) {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    (directory, name.trim_end_matches(".gz").trim_end_matches(".zst").replace(|c: char| c.is_ascii_digit(), ""))
}

/// Orders files by path, but puts the generations of a log before it, oldest first.
pub fn reading_order<'a>(entry: &'a Entry, listed: &HashMap<&str, &Entry>) -> impl Ord + use<'a> {
    let name = entry.name.as_str();
    let log = name.match_indices(['.', '-', '_']).map(|(at, _)| &name[..at]).find(|log| listed.contains_key(log));
    (Path::new(log.unwrap_or(name)), log.is_none(), entry.stat.modified, Reverse(name))
}

/// Unlisted files next to the replaced ones that have their identity, or their name with a suffix.
fn siblings(listed: &HashMap<&str, &Entry>, replaced: &HashSet<String>, checkpoints: &Checkpoints) -> Vec<Entry> {
    let ids: HashSet<_> = replaced.iter().filter_map(|name| Mark::of(checkpoints.get(name)).file).collect();
    let inodes: HashSet<_> = listed.values().map(|entry| entry.stat.inode).collect();
    let directories: HashSet<_> = replaced.iter().filter_map(|name| Path::new(name).parent()).collect();
    let children = directories.into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let is_related = |entry: &Entry| {
        entry.stat.id.is_some_and(|id| ids.contains(&id))
            || entry.name.rmatch_indices(['.', '-', '_']).any(|(at, _)| replaced.contains(&entry.name[..at]))
    };
    children
        .filter_map(|child| Entry::of(&child.path()).ok()?)
        .filter(|entry| !entry.is_symlink && !inodes.contains(&entry.stat.inode) && is_related(entry))
        .map(|entry| Entry { is_outside: true, ..entry })
        .collect()
}

impl<'a> Index<'a> {
    fn new(listed: &HashMap<&str, &Entry>, replaced: &HashSet<String>, checkpoints: &'a Checkpoints) -> Self {
        let mut index = Self::default();
        for (name, checkpoint) in checkpoints {
            let (mark, now) = (Mark::of(Some(checkpoint)), listed.get(name.as_str()));
            let original = Original { name, position: checkpoint.position, mark };
            if let Some(id) = mark.file.filter(|id| now.is_none_or(|now| now.stat.id != Some(*id)))
                && index.renamed.get(&id).is_none_or(|other| other.position < original.position)
            {
                index.renamed.insert(id, original);
            }
            // Only plain text is rotated by copying.
            if !mark.has_content() || mark.fingerprint.is_some() {
                continue;
            }
            index.head_lengths.insert(mark.head.length);
            match now {
                None => index.removed.entry(mark.head).or_default().push(original),
                Some(_) if replaced.contains(name) => index.replaced.entry(mark.head).or_default().push(original),
                Some(now) => {
                    let largest = index.intact.entry(mark.head).or_default();
                    *largest = now.stat.size.max(*largest);
                }
            }
        }
        index
    }

    /// `continues`: the file matches the checkpoint of its own name, so only a rename can outrank that.
    fn kinship(&self, entry: &Entry, continues: bool) -> io::Result<Kinship<'a>> {
        if let Some(original) = entry.stat.id.and_then(|id| self.renamed.get(&id))
            && original.name != entry.name
            && original.is_prefix_of(&entry.open()?.1)?
        {
            return Ok(Kinship::Renamed(*original));
        }
        if continues || self.head_lengths.is_empty() {
            return Ok(Kinship::New);
        }
        let (_, content) = entry.open()?;
        let (head, is_compressed) = (content.read_range(0, SAMPLE_BYTES)?, content.is_compressed());
        let mut kinship = Kinship::New;
        for sample in self.head_lengths.range(..=head.len()).rev().map(|length| Sample::of(&head[..*length])) {
            let removed = self.removed.get(&sample).filter(|_| is_compressed);
            let originals = self.replaced.get(&sample).into_iter().chain(removed).flatten();
            for &original in originals.filter(|original| original.name != entry.name).take(MAX_CANDIDATES) {
                if original.is_prefix_of(&content)? {
                    return Ok(if is_compressed { Kinship::Compressed(original) } else { Kinship::Copied(original) });
                }
                // Lines written between the copy and the truncation were read, but are not in the copy.
                let position = entry.stat.size as i64;
                if !is_compressed && position < original.position && entry.name.starts_with(original.name) {
                    let mark = Mark { tail: Sample::default(), ..original.mark };
                    return Ok(Kinship::Copied(Original { position, mark, ..original }));
                }
            }
            if self.intact.get(&sample).is_some_and(|size| is_compressed || entry.stat.size <= *size) {
                kinship = Kinship::Undecided;
            }
        }
        Ok(kinship)
    }
}

impl Original<'_> {
    fn is_prefix_of(&self, content: &Content) -> io::Result<bool> {
        Ok(self.mark.compare(content, self.position)? != Comparison::Differs)
    }
}
