//! The settings that code reads or changes.

use std::collections::BTreeSet;

/// A set of settings by their lowercase names. `None` stands for any setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings(pub BTreeSet<Option<String>>);

fn is_custom(name: &str) -> bool {
    name.contains('.')
}

/// PostgreSQL's own settings have aliases and side effects: SET ROLE changes `is_superuser`.
fn may_be_same(one: &Option<String>, other: &Option<String>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one == other || !is_custom(one) && !is_custom(other),
        _ => true,
    }
}

impl Settings {
    pub fn any() -> Self {
        Self([None].into())
    }

    /// Any setting if the name is unknown.
    pub fn named(name: Option<&[u8]>) -> Self {
        Self([name.map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())].into())
    }

    pub fn add(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.iter().any(|one| other.0.iter().any(|other| may_be_same(one, other)))
    }

    /// Whether all have a dot in their name, unlike PostgreSQL's own.
    pub fn are_custom(&self) -> bool {
        self.0.iter().all(|name| name.as_deref().is_some_and(is_custom))
    }
}
