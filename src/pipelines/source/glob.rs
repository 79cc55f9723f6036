//! Files by a pattern, as a shell finds them: `*`, `?` and `[...]` within one part of a path.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Whether a text is a pattern.
pub fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// The paths that a pattern matches, in order. Hidden files have to be asked for.
pub fn matches(pattern: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![PathBuf::from("/")];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        let mut next = Vec::new();
        for folder in found {
            if is_pattern(part) {
                next.extend(entries(&folder, part)?);
            } else {
                next.push(folder.join(part));
            }
        }
        found = next;
    }
    found.retain(|path| path.exists());
    found.sort();
    Ok(found)
}

fn entries(folder: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if (!name.starts_with('.') || pattern.starts_with('.'))
            && fits(&pattern.chars().collect::<Vec<_>>(), &name.chars().collect::<Vec<_>>())
        {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Whether a name matches a pattern. Backtracks to the last `*` only, so it needs no stack and never takes exponential time.
fn fits(mut pattern: &[char], mut name: &[char]) -> bool {
    let mut last_star = None;
    while let [first, rest @ ..] = name {
        if let ['*', after @ ..] = pattern {
            (pattern, last_star) = (after, Some((after, name)));
        } else if let Some(after) = match_one(pattern, *first) {
            (pattern, name) = (after, rest);
        } else if let Some((after, [_, retry @ ..])) = last_star {
            (pattern, name, last_star) = (after, retry, Some((after, retry)));
        } else {
            return false;
        }
    }
    pattern.iter().all(|c| *c == '*')
}

/// The rest of the pattern, if its first element matches a character.
fn match_one(pattern: &[char], c: char) -> Option<&[char]> {
    let (wanted, rest) = pattern.split_first()?;
    if *wanted == '['
        && let Some(last) = rest.iter().skip(1).position(|c| *c == ']')
    {
        let (inverted, set) = match &rest[..=last] {
            ['!' | '^', set @ ..] => (true, set),
            set => (false, set),
        };
        return (contains(set, c) != inverted).then(|| &rest[last + 2..]);
    }
    (*wanted == '?' || *wanted == c).then_some(rest)
}

fn contains(mut set: &[char], c: char) -> bool {
    loop {
        let (range, rest) = match set {
            [low, '-', high, rest @ ..] => (*low..=*high, rest),
            [one, rest @ ..] => (*one..=*one, rest),
            [] => return false,
        };
        if range.contains(&c) {
            return true;
        }
        set = rest;
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn patterns_are_a_shell_s() {
        let fits =
            |pattern: &str, name: &str| fits(&pattern.chars().collect::<Vec<_>>(), &name.chars().collect::<Vec<_>>());
        for (pattern, name) in
            [("*.csv", "a.csv"), ("a?c*", "abc"), ("[a-c]x[!0-9]", "bxz"), ("*a*b*", "xaxbx"), ("[", "["), ("", "")]
        {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("*.csv", "a.csv.gz"), ("?", ""), ("[a-c]", "d"), ("[!a]", "a"), ("a", "ab")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
        assert!(fits(&"*".repeat(1_000_000), "a"));
        assert!(fits(&format!("[{}a]", "b".repeat(1_000_000)), "a"));
        assert!(!fits(&format!("{}b", "*a".repeat(100)), &"a".repeat(200)));
    }
}
