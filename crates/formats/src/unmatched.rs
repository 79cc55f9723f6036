//! The fields of messages that no slot reads.

use std::collections::BTreeMap;

/// Field names may be data.
pub const MAX_UNMATCHED_FIELDS: usize = 100;
const MAX_NAME_CHARS: usize = 200;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnmatchedField {
    /// The name of an SQL type for its values, if the format declares one.
    pub column_type: Option<&'static str>,
    /// Whether it fits a slot that a better name has taken.
    pub is_shadowed: bool,
}

#[derive(Debug, Default)]
pub struct Unmatched {
    /// By name. A long one is truncated.
    pub fields: BTreeMap<String, UnmatchedField>,
    /// Whether there are more than [`MAX_UNMATCHED_FIELDS`].
    pub has_more: bool,
}

impl Unmatched {
    pub fn merge(&mut self, other: Self) {
        self.has_more |= other.has_more;
        other.fields.iter().for_each(|(name, field)| self.note(name, *field));
    }

    #[cold]
    pub(crate) fn note(&mut self, name: &str, field: UnmatchedField) {
        let name = name.char_indices().nth(MAX_NAME_CHARS).map_or(name, |(end, _)| &name[..end]);
        if let Some(known) = self.fields.get_mut(name) {
            known.column_type = known.column_type.or(field.column_type);
        } else if self.fields.len() < MAX_UNMATCHED_FIELDS {
            self.fields.insert(name.into(), field);
        } else {
            self.has_more = true;
        }
    }
}
