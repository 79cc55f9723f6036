//! Expands the `path` option.

use super::local::Entry;
use crate::datasets::local::{self, Listing, Problem};
use crate::pipelines::source::Trouble;

/// The files, and why others could not be listed.
pub fn list(path: &str, ignores_table_log: bool) -> (Vec<Entry>, Vec<Trouble>) {
    let Listing { files, problems } = local::list(path, ignores_table_log, Entry::of);
    let explain = |problem: &Problem| match problem {
        Problem::Missing { .. } => Trouble::waiting(problem.to_string()),
        Problem::Managed(table) => Trouble::managed(table),
        Problem::Unreadable { .. } | Problem::Special(_) => Trouble::failing(problem.to_string()),
    };
    let mut errors: Vec<_> = problems.iter().map(explain).collect();
    errors.sort_unstable_by(|a, b| a.what.cmp(&b.what));
    errors.dedup();
    (files, errors)
}
