//! Selects data files by a pattern with `*`, `?`, `[...]` and `**`.
//!
//! Wildcards skip hidden, marker and staging names, unless the pattern spells out their prefix or suffix.

use glob::Pattern;

/// Files that Hadoop, Flume and Flink are still writing, and EMR's directory markers.
const STAGING_SUFFIXES: [&str; 4] = ["._COPYING_", ".tmp", ".inprogress", "_$folder$"];

/// Matches the names in a path.
pub enum Step {
    Literal(String),
    Name(Pattern),
    /// Zero or more directories.
    Recurse,
}

impl Step {
    pub fn matches(&self, name: &str, is_directory: bool) -> bool {
        match self {
            Self::Literal(literal) => literal == name,
            Self::Name(pattern) => pattern.matches(name) && !is_skipped(name, is_directory, pattern.as_str()),
            Self::Recurse => is_directory && !is_skipped(name, true, ""),
        }
    }
}

fn is_skipped(name: &str, is_directory: bool, pattern: &str) -> bool {
    let has_prefix = |prefix| name.starts_with(prefix) && !pattern.starts_with(prefix);
    let has_suffix = |suffix: &&str| name.ends_with(suffix) && !pattern.contains(suffix);
    let is_partition = is_directory && name.contains('=');
    has_prefix('.') || !is_partition && (has_prefix('_') || STAGING_SUFFIXES.iter().any(has_suffix))
}

pub struct Selection {
    /// Never empty, and the last one matches the file.
    pub steps: Vec<Step>,
}

impl Selection {
    /// The paths that consist of the literal `prefix` and a match of `wildcards`.
    pub fn new(prefix: &str, wildcards: &str) -> Self {
        let mut literals = prefix.split('/');
        let rest = Pattern::escape(literals.next_back().unwrap_or_default()) + wildcards;
        let mut steps: Vec<_> = literals.map(|name| Step::Literal(name.into())).collect();
        steps.extend(rest.split('/').map(|part| match part {
            "**" => Step::Recurse,
            _ if is_pattern(part) => Step::Name(pattern(part)),
            _ => Step::Literal(part.into()),
        }));
        steps.dedup_by(|a, b| matches!((a, b), (Step::Recurse, Step::Recurse)));
        if matches!(steps.last(), Some(Step::Recurse)) {
            steps.push(Step::Name(pattern("*")));
        }
        Self { steps }
    }

    pub fn contains(&self, path: &str) -> bool {
        let (last, name) = (self.steps.len() - 1, path.rsplit('/').next().unwrap_or_default());
        !name.is_empty() && self.steps[last].matches(name, false) && self.steps_within(path)[last]
    }

    /// Whether files below a directory, which ends with a slash, can match.
    pub fn reaches(&self, directory: &str) -> bool {
        self.steps_within(directory).contains(&true)
    }

    /// Which steps can follow the directories of a path.
    fn steps_within(&self, path: &str) -> Vec<bool> {
        let recurses = |index: usize| matches!(self.steps.get(index), Some(Step::Recurse));
        let activate = |active: &mut [bool], index: usize| {
            active.iter_mut().skip(index).take(1 + usize::from(recurses(index))).for_each(|step| *step = true);
        };
        let mut active = vec![false; self.steps.len()];
        activate(&mut active, 0);
        for name in path.split_inclusive('/').filter_map(|name| name.strip_suffix('/')) {
            for (index, step) in self.steps.iter().enumerate().rev() {
                if std::mem::take(&mut active[index]) && step.matches(name, true) {
                    activate(&mut active, index + usize::from(!recurses(index)));
                }
            }
        }
        active
    }
}

pub fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// Accepts what shells do and `glob` does not: `[^a]`, repeated stars and an unclosed bracket.
fn pattern(part: &str) -> Pattern {
    let mut characters: Vec<char> = part.replace("[^", "[!").chars().collect();
    characters.dedup_by(|a, b| *a == '*' && *b == '*');
    let part = String::from_iter(characters);
    Pattern::new(&part).or_else(|_| Pattern::new(&part.replace('[', "[[]"))).unwrap_or_default()
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn wildcards_skip_staging_names() {
        let all = Selection::new("_in/", "**");
        for path in ["_in/a", "_in/x/y/a.json", "_in/_day=1/a", "_in/kind=.tmp/a", "_in//a"] {
            assert!(all.contains(path), "{path}");
        }
        for path in ["a", "_in/x/", "_in/_SUCCESS", "_in/x/_temporary/0/a", "_in/.a.crc", "_in/a._COPYING_"] {
            assert!(!all.contains(path), "{path}");
        }
        assert!(Selection::new("", "**/_*/*.tmp").contains("x/_y/a.tmp"));
        assert!(all.reaches("") && all.reaches("_in/x/") && !Selection::new("a/", "*").reaches("a/b/"));
    }

    #[test]
    fn patterns_match_as_in_a_shell() {
        let fits = |part: &str, name: &str| pattern(part).matches(name);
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
