//! Column names for field names: lower case with underscores, distinct, and usable without quotes.

use crate::fields::fold;
use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

/// PostgreSQL's `NAMEDATALEN`, less the terminator.
const MAX_NAME_BYTES: usize = 63;
const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

pub struct Naming<'a> {
    /// The keywords that cannot name a column without quotes.
    pub reserved: &'a [String],
    /// Whether the database's encoding may lack other characters.
    pub is_ascii_only: bool,
}

impl Naming<'_> {
    pub(super) fn column_names(&self, fields: &[String]) -> Vec<String> {
        let mut preferred = Vec::new();
        for (field, number) in fields.iter().zip(1..) {
            // A repeated CSV field such as `a#2` must not take the name of a field `a_2`.
            let repeated = field.rsplit_once('#').filter(|(_, count)| count.parse::<usize>().is_ok());
            let original = repeated.and_then(|(name, _)| fields.iter().find(|other| *other == name));
            preferred.push(self.name(original.unwrap_or(field), number));
        }
        let mut taken: HashSet<String> = preferred.iter().cloned().collect();
        let mut names = Vec::new();
        for (field, name) in fields.iter().zip(preferred) {
            // Of `_id` and `id`, the second keeps its name.
            let belongs_to_another = *field != name && fields.contains(&name);
            if !belongs_to_another && !names.contains(&name) {
                names.push(name);
                continue;
            }
            let numbered = (2..).map(|number| with_suffix(&name, &format!("_{number}")));
            names.extend(numbered.filter(|candidate| taken.insert(candidate.clone())).take(1));
        }
        names
    }

    fn name(&self, field: &str, number: usize) -> String {
        // The position of an unnamed CSV field.
        if field.strip_prefix('#').is_some_and(|position| position.parse::<usize>().is_ok()) {
            return format!("column_{number}");
        }
        let name = self.words(field).join("_");
        if name.is_empty() {
            format!("column_{number}")
        } else if name.starts_with(|first: char| first.is_ascii_digit()) {
            with_suffix(&format!("_{name}"), "")
        } else if self.reserved.contains(&name) || SYSTEM_COLUMNS.contains(&name.as_str()) {
            name + "_"
        } else {
            with_suffix(&name, "")
        }
    }

    /// Splits at punctuation, and where a capital follows two small letters, which leaves `pH` and `kWh` whole.
    fn words(&self, field: &str) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut small_letters = 0;
        for character in field.replace('%', " pct ").chars().filter(|character| !matches!(character, '\'' | '’')) {
            let is_accent = ('\u{300}'..='\u{36f}').contains(&character);
            let is_kept = (character.is_alphanumeric() || is_accent) && (character.is_ascii() || !self.is_ascii_only);
            if !is_kept || character.is_uppercase() && small_letters >= 2 {
                words.push(String::new());
            }
            if let Some(word) = words.last_mut().filter(|_| is_kept) {
                word.extend(character.to_lowercase());
            }
            small_letters = if character.is_lowercase() { small_letters + 1 } else { 0 };
        }
        words.retain(|word| !word.is_empty());
        words
    }

    /// Option `mapping`, with a path for each column that would not find its field by name.
    pub(super) fn mapping(&self, fields: &[String], columns: &[String]) -> Map<String, Value> {
        let mut uses: HashMap<String, usize> = HashMap::new();
        for name in fields.iter().chain(columns) {
            *uses.entry(fold(name)).or_default() += 1;
        }
        let mut mapping = Map::new();
        for (field, column) in fields.iter().zip(columns) {
            let folded = fold(column);
            if fold(field) != folded || uses[&folded] > 2 {
                mapping.insert(column.clone(), self.path(field).into());
            }
        }
        mapping
    }

    fn path(&self, field: &str) -> String {
        let literal = Value::from(field).to_string();
        if !self.is_ascii_only {
            return format!("$.{literal}");
        }
        let escape = |unit: u16| match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
            _ => format!("\\u{unit:04x}"),
        };
        format!("$.{}", literal.encode_utf16().map(escape).collect::<String>())
    }
}

/// Shortens the name as far as the suffix requires.
fn with_suffix(name: &str, suffix: &str) -> String {
    let end = name.floor_char_boundary(MAX_NAME_BYTES - suffix.len());
    format!("{}{suffix}", name[..end].trim_end_matches('_'))
}
