//! The fields that a pipeline extracts from each row, and how names in messages match them.

use super::typed::Declared;
use std::collections::HashMap;

/// The class of a column's type, which decides how values are prepared for its input function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Plain,
    /// A type without an empty value, such as boolean: an empty CSV field is NULL even if quoted.
    NeverEmpty,
    Integer,
    Number,
    Date,
    Array,
    Json,
}

impl Kind {
    #[inline]
    pub(crate) fn is_never_empty(self) -> bool {
        matches!(self, Self::NeverEmpty | Self::Integer | Self::Number | Self::Date)
    }
}

/// Where a value is in a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// The top-level field named like the column, ignoring case and separators.
    Name,
    /// Exact keys or array indexes. The empty path selects the whole row as JSON.
    Path(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    pub name: String,
    pub selector: Selector,
    pub kind: Kind,
}

/// How well a name matches a slot. If several names of a row match, the best wins and the others are extra fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    #[default]
    None,
    /// `_id` for `id`.
    Prefixed,
    Folded,
    Exact,
}

/// The wanted fields. A field's index is its slot.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Fields {
    pub(crate) slots: Vec<Field>,
    /// Whether an option or the owner's DateStyle gives the order of day and month.
    pub(crate) knows_dates: bool,
    /// Slots that select the whole row.
    pub(crate) whole: Vec<usize>,
    /// Slots whose path leads below a top-level field.
    pub(crate) nested: Vec<usize>,
    by_folded_name: HashMap<String, Vec<usize>>,
    by_path_head: HashMap<String, Vec<usize>>,
}

/// `customerId`, `Customer ID` and `customer_id` fold to the same string.
pub fn fold(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '_' | '-' | '.') && !c.is_whitespace()).flat_map(char::to_lowercase).collect()
}

impl Fields {
    pub fn new(slots: Vec<Field>, knows_dates: bool) -> Self {
        let mut fields = Self { knows_dates, ..Self::default() };
        for (slot, field) in slots.iter().enumerate() {
            match &field.selector {
                Selector::Name => fields.by_folded_name.entry(fold(&field.name)).or_default().push(slot),
                Selector::Path(path) if path.is_empty() => fields.whole.push(slot),
                Selector::Path(path) => {
                    fields.by_path_head.entry(path[0].clone()).or_default().push(slot);
                    fields.nested.extend((path.len() > 1).then_some(slot));
                }
            }
        }
        Self { slots, ..fields }
    }

    /// The slots that want a top-level field.
    pub(crate) fn matches(&self, name: &str) -> Vec<(usize, Match)> {
        let similar = self.by_folded_name.get(&fold(name)).map_or(&[][..], Vec::as_slice);
        let name_of = |slot: &usize| self.slots[*slot].name.as_str();
        let mut found: Vec<_> =
            similar.iter().filter(|slot| name_of(slot) == name).map(|slot| (*slot, Match::Exact)).collect();
        if found.is_empty() && !name.is_empty() && similar.iter().all(|slot| name_of(slot) == name_of(&similar[0])) {
            let quality = if name.starts_with('_') { Match::Prefixed } else { Match::Folded };
            found.extend(similar.iter().map(|slot| (*slot, quality)));
        }
        found.extend(self.by_path_head.get(name).into_iter().flatten().map(|slot| (*slot, Match::Exact)));
        found
    }

    /// Whether a slot reads a top-level field. One that `is_shadowed` needs an exact match.
    pub fn reads(&self, name: &str, is_shadowed: bool) -> bool {
        !self.whole.is_empty() || self.matches(name).iter().any(|(_, quality)| !is_shadowed || *quality == Match::Exact)
    }

    /// For each slot, the index of the top-level name that matches it best.
    pub(crate) fn best_matches<'a>(&self, names: impl Iterator<Item = &'a str>) -> Vec<Option<usize>> {
        let mut best = vec![(Match::None, None); self.slots.len()];
        for (index, name) in names.enumerate() {
            for (slot, quality) in self.matches(name) {
                best[slot] = best[slot].max((quality, Some(index)));
            }
        }
        best.into_iter().map(|(_, index)| index).collect()
    }

    /// Each slot's type in records of type `schema`.
    pub(crate) fn types_in(&self, schema: &Declared) -> Vec<Declared> {
        let members = if let Declared::Struct(members) = schema { &members[..] } else { &[] };
        let find = |(field, index): (&Field, Option<usize>)| match &field.selector {
            Selector::Path(path) => path.iter().fold(schema, |parent, step| parent.child(step)).clone(),
            Selector::Name => index.map_or_else(|| schema.child(&field.name), |index| &members[index].1).clone(),
        };
        self.slots.iter().zip(self.best_matches(members.iter().map(|member| member.0.as_str()))).map(find).collect()
    }

    /// Whether a row that has none of the fields is an error.
    pub(crate) fn requires_match(&self) -> bool {
        !self.slots.is_empty() && self.whole.is_empty() && self.by_path_head.is_empty()
    }

    /// The field names of CSV without a header.
    pub(crate) fn positional_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for field in &self.slots {
            let name = match &field.selector {
                Selector::Name => Some(&field.name),
                Selector::Path(path) => path.first(),
            };
            names.extend(name.filter(|name| !names.contains(*name)).cloned());
        }
        names
    }

    /// The index in a CSV header of each slot's field. With `strict`, every name must be used.
    pub(crate) fn bind(&self, names: &[String], strict: bool) -> Result<Vec<Option<usize>>, String> {
        if let Some(slot) = self.nested.first() {
            return Err(format!("column \"{}\" has a nested path, but CSV is flat", self.slots[*slot].name));
        }
        let mut candidates = vec![Vec::new(); self.slots.len()];
        for (index, name) in names.iter().enumerate() {
            self.matches(name).into_iter().for_each(|(slot, quality)| candidates[slot].push((quality, index)));
        }
        let mut binding = Vec::new();
        for (slot, mut found) in candidates.into_iter().enumerate() {
            found.sort_unstable();
            if matches!(found[..], [.., second, best] if second.0 == best.0) {
                return Err(self.duplicate_field(slot));
            }
            binding.push(found.last().map(|best| best.1));
        }
        let mut extra = names.iter().enumerate().filter(|(at, name)| !name.is_empty() && !binding.contains(&Some(*at)));
        match extra.next().filter(|_| strict && self.whole.is_empty()) {
            Some((_, name)) => Err(extra_field(name)),
            None => Ok(binding),
        }
    }

    pub(crate) fn duplicate_field(&self, slot: usize) -> String {
        format!("more than one field matches column \"{}\"", self.slots[slot].name)
    }
}

pub fn extra_field(name: &str) -> String {
    let name = name.replace('\0', " ");
    format!("the target has no column for field \"{name:.200}\". Set option \"extra_fields\" to \"ignore\" to skip it")
}
