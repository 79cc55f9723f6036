//! Expands the `path` option: a file, a directory, or a pattern with `*`, `?`, `[...]` and `**`.
//!
//! `glob` matches names. Its own walk is not used, since it follows symbolic links into cycles.

use super::local::Entry;
use crate::pg::check_for_interrupts;
use crate::pipelines::source::Trouble;
use glob::{MatchOptions, Pattern};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// As in a shell, wildcards do not match hidden files.
const MATCHING: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

enum Step {
    Literal(String),
    Name(Pattern),
    /// Zero or more directories that match.
    Recurse(Pattern),
}

#[derive(Default)]
pub struct Listing {
    pub entries: Vec<Entry>,
    /// Paths that could not be listed.
    pub errors: Vec<Trouble>,
}

pub fn list(path: &str) -> Listing {
    let mut listing = Listing::default();
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            // Spark and Hive name their markers and unfinished output with a leading underscore.
            let data = pattern("[!_]*");
            listing.walk(Path::new(path).components().collect(), &[Step::Recurse(data.clone()), Step::Name(data)]);
        }
        Ok(metadata) if !metadata.is_file() => {
            listing.errors.push(Trouble::failing(format!("{path} is not a regular file or a directory")));
        }
        Err(error) if error.kind() == ErrorKind::NotFound && !is_pattern(path) => {
            listing.errors.push(Trouble::waiting(format!("file {path} does not exist")));
        }
        found => {
            let step = |part: &str| match part {
                _ if found.is_ok() || !is_pattern(part) => Step::Literal(part.into()),
                "**" => Step::Recurse(pattern("*")),
                _ => Step::Name(pattern(part)),
            };
            let mut steps: Vec<_> = path.split('/').filter(|part| !part.is_empty()).map(step).collect();
            steps.dedup_by(|a, b| matches!((a, b), (Step::Recurse(_), Step::Recurse(_))));
            if matches!(steps.last(), Some(Step::Recurse(_))) {
                steps.push(Step::Name(pattern("*")));
            }
            listing.walk("/".into(), &steps);
            // A pattern may match nothing yet, but the directory before its first wildcard must exist.
            let base = Path::new(path).ancestors().find(|base| !is_pattern(&base.to_string_lossy()));
            if let Some(base) = base.filter(|base| {
                listing.errors.is_empty() && listing.entries.is_empty() && found.is_err() && !base.is_dir()
            }) {
                listing.errors.push(Trouble::waiting(format!("directory {} does not exist", base.display())));
            }
        }
    }
    listing.errors.sort_unstable_by(|a, b| a.what.cmp(&b.what));
    listing.errors.dedup();
    listing
}

fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// Accepts what shells do and `glob` does not: `[^a]`, repeated stars and an unclosed bracket.
fn pattern(part: &str) -> Pattern {
    let mut characters: Vec<char> = part.replace("[^", "[!").chars().collect();
    characters.dedup_by(|a, b| *a == '*' && *b == '*');
    let part = String::from_iter(characters);
    Pattern::new(&part).or_else(|_| Pattern::new(&part.replace('[', "[[]"))).unwrap_or_default()
}

impl Listing {
    fn walk(&mut self, root: PathBuf, steps: &[Step]) {
        let mut pending = vec![(root, steps)];
        while let Some((path, steps)) = pending.pop() {
            check_for_interrupts();
            if let Err(error) = self.visit(&path, steps, &mut pending)
                && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
            {
                self.errors.push(Trouble::failing(format!("could not read {}: {error}", path.display())));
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
            [] => self.entries.extend(Entry::of(path)?),
            [Step::Literal(name), rest @ ..] => pending.push((path.join(name), rest)),
            [step @ (Step::Name(pattern) | Step::Recurse(pattern)), rest @ ..] => {
                let recurses = matches!(step, Step::Recurse(_));
                pending.extend(recurses.then(|| (path.to_owned(), rest)));
                for child in fs::read_dir(path)? {
                    let child = child?;
                    let is_candidate = !recurses || child.file_type().is_ok_and(|kind| kind.is_dir());
                    if is_candidate && pattern.matches_with(&child.file_name().to_string_lossy(), MATCHING) {
                        pending.push((child.path(), if recurses { steps } else { rest }));
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn patterns_match_as_in_a_shell() {
        let fits = |part: &str, name: &str| pattern(part).matches_with(name, MATCHING);
        for (part, name) in
            [("*.csv", "a.csv"), ("a?c*", "abc"), ("[a-c]x[!0-9]", "bxz"), ("*a*b*", "xaxbx"), ("[", "["), ("", "")]
        {
            assert!(fits(part, name), "{part} {name}");
        }
        for (part, name) in
            [("*.csv", "a.csv.gz"), ("?", ""), ("[a-c]", "d"), ("[!a]", "a"), ("[^a]", "a"), ("a", "ab")]
        {
            assert!(!fits(part, name), "{part} {name}");
        }
        assert!(fits(&"*".repeat(1_000_000), "a"));
        assert!(fits(&format!("[{}a]", "b".repeat(1_000_000)), "a"));
        assert!(!fits(&format!("{}b", "*a".repeat(100)), &"a".repeat(200)));
    }
}
