//! Counts the paths in a vector's documents.

use super::{Container, Json, KeyPath, MAX_DEPTH};
use std::collections::BTreeMap;

/// A path must occur in this many documents of a vector.
pub const MIN_OCCURRENCES: usize = 16;
const MAX_KEY_BYTES: usize = 255;
/// Limits the keys that are counted below one path, and the paths that are found. Frequent keys appear early.
const MAX_COUNTED: usize = 4096;

/// The frequent paths with their counts, most frequent first. A path follows its prefixes.
pub fn frequent_paths(documents: &[Container<'_>]) -> Vec<(KeyPath, usize)> {
    let mut found = Vec::new();
    count_below(&KeyPath::default(), documents, &mut found);
    found.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    found
}

fn count_below(path: &KeyPath, objects: &[Container<'_>], found: &mut Vec<(KeyPath, usize)>) {
    if objects.len() < MIN_OCCURRENCES || path.keys().count() == MAX_DEPTH {
        return;
    }
    // For each key, the number of all values and of objects.
    let mut counts = BTreeMap::<_, [usize; 2]>::new();
    for (key, value) in objects.iter().flat_map(|object| object.members()) {
        if key.len() <= MAX_KEY_BYTES && (counts.len() < MAX_COUNTED || counts.contains_key(&(key.len(), key))) {
            let [all, nested] = counts.entry((key.len(), key)).or_default();
            *all += 1;
            *nested += usize::from(value.object().is_some());
        }
    }
    for ((_, key), [all, nested]) in counts {
        if all >= MIN_OCCURRENCES && found.len() < MAX_COUNTED {
            found.push((path.child(key), all));
            let nested = objects.iter().filter_map(|object| object.get(key).and_then(Json::object)).take(nested);
            count_below(&path.child(key), &Vec::from_iter(nested), found);
        }
    }
}
