//! The column options segment_by, order_by and bloom_filter.
//!
//! Each such column has its own security label, such as `segment_by=1` or `order_by=2 DESC NULLS LAST, bloom_filter=1`,
//! which follows the column through renames, drops and dumps. The number is the column's position in that option.

use crate::columnar::stripe::columns;
use crate::columnar::write::options::PROVIDER;
use crate::pg::catalog::label;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::sort::SortKey;
use crate::pg::{LockMode, OidExt, OpenRel, Rel, catalog, compat, pg_sys};
use orochi_encoding::has_equality_hash;
use std::ffi::CStr;
use std::fmt;

/// Maximum number of columns per option.
const MAX_KEYS: usize = 16;

/// The option that lists a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Rows with equal values are stored together.
    Segment,
    /// Rows of a segment are sorted by it.
    Order,
    /// Stripes have a Bloom filter of its values.
    Filter,
}

pub const ROLES: [Role; 3] = [Role::Segment, Role::Order, Role::Filter];

impl Role {
    /// Name of the option that lists such columns.
    pub fn option(self) -> &'static str {
        match self {
            Self::Segment => "segment_by",
            Self::Order => "order_by",
            Self::Filter => "bloom_filter",
        }
    }
}

/// The direction of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Direction {
    descending: bool,
    nulls_first: bool,
}

impl Direction {
    /// Reads `[ASC | DESC] [NULLS FIRST | NULLS LAST]`.
    fn parse(text: &str) -> Option<Self> {
        let words: Vec<String> = text.split_whitespace().map(str::to_ascii_uppercase).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (descending, nulls) = match words.as_slice() {
            ["ASC", rest @ ..] => (false, rest),
            ["DESC", rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        let nulls_first = match nulls {
            [] => descending,
            ["NULLS", "FIRST"] => true,
            ["NULLS", "LAST"] => false,
            _ => return None,
        };
        Some(Self { descending, nulls_first })
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.descending { " DESC" } else { "" })?;
        match (self.descending, self.nulls_first) {
            (false, true) => f.write_str(" NULLS FIRST"),
            (true, false) => f.write_str(" NULLS LAST"),
            _ => Ok(()),
        }
    }
}

/// A column of a list as the user writes it.
#[derive(Debug, PartialEq, Eq)]
struct Named {
    column: String,
    direction: Direction,
}

/// Reads a list separated by commas.
fn parse_list(role: Role, text: &str) -> Result<Vec<Named>, OrochiError> {
    let mut keys: Vec<Named> = Vec::new();
    for item in split(text) {
        let form = match role {
            Role::Segment | Role::Filter => "Specify a comma-separated list of columns.",
            Role::Order => {
                "Specify a comma-separated list of columns, each optionally followed by ASC or DESC and NULLS FIRST or NULLS LAST."
            }
        };
        let named = identifier(item.trim()).and_then(|(column, rest)| {
            let plain = role == Role::Order || rest.trim().is_empty();
            Direction::parse(rest).filter(|_| plain).map(|direction| Named { column, direction })
        });
        let named = named.ok_or_else(|| invalid(role, item, form))?;
        if keys.iter().any(|key| key.column == named.column) {
            return Err(invalid(role, text, &format!("Column \"{}\" is specified more than once.", named.column)));
        }
        keys.push(named);
    }
    if keys.len() > MAX_KEYS {
        return Err(invalid(role, text, &format!("Specify at most {MAX_KEYS} columns.")));
    }
    Ok(keys)
}

/// One item of a column's label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Labelled {
    role: Role,
    position: usize,
    direction: Direction,
}

impl Labelled {
    fn parse(text: &str) -> Option<Self> {
        let (option, rest) = text.split_once('=')?;
        let role = ROLES.into_iter().find(|role| role.option() == option.trim())?;
        let rest = rest.trim();
        let (position, direction) = rest.split_once(' ').unwrap_or((rest, ""));
        let position = position.parse().ok().filter(|position| (1..=MAX_KEYS).contains(position))?;
        Some(Self { role, position, direction: Direction::parse(direction)? })
    }
}

impl fmt::Display for Labelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}{}", self.role.option(), self.position, self.direction)
    }
}

/// Parses a column's label; `None` if it is invalid or repeats a role.
fn parse_label(text: &str) -> Option<Vec<Labelled>> {
    let all: Vec<Labelled> = text.split(',').map(Labelled::parse).collect::<Option<_>>()?;
    let repeated = all.iter().enumerate().any(|(index, one)| all[..index].iter().any(|other| other.role == one.role));
    (!repeated).then_some(all)
}

/// Stores a column's roles in its label, or removes the label.
fn set_label(table: Rel, attribute: i16, labels: &[Labelled]) {
    let text = labels.iter().map(Labelled::to_string).collect::<Vec<_>>().join(", ");
    label::set(table.oid(), attribute.into(), PROVIDER, (!text.is_empty()).then_some(text.as_str()));
}

/// A role that a column of a table has.
struct Key {
    attribute: i16,
    label: Labelled,
}

/// The roles of a table's columns by kind, segments first.
fn keys(table: Rel) -> Vec<Key> {
    let mut keys = Vec::new();
    for attribute in table.descriptor().attributes().iter().filter(|attribute| !attribute.attisdropped) {
        let text = label::get(table.stable_oid(), attribute.attnum.into(), PROVIDER);
        let labels = text.as_deref().and_then(parse_label).unwrap_or_default();
        keys.extend(labels.into_iter().map(|label| Key { attribute: attribute.attnum, label }));
    }
    keys.sort_by_key(|key| (key.label.role, key.label.position, key.attribute));
    keys
}

/// For each column, whether it gets Bloom filters: it is listed in the option, or indexed.
pub fn filtered(table: Rel) -> Vec<bool> {
    let indexed = compat::indexed_columns(OpenRel::table(table.stable_oid(), LockMode::NoLock).rel());
    let named = keys(table);
    let is_named = |number| named.iter().any(|key| key.label.role == Role::Filter && key.attribute == number);
    table.descriptor().attributes().iter().map(|a| is_named(a.attnum) || indexed.contains(&a.attnum)).collect()
}

/// Grouping equal values works in any order, and the collation "C" is the fastest.
fn in_byte_order(key: SortKey) -> SortKey {
    let is_deterministic = key.collation.is_valid() && catalog::is_deterministic(key.collation);
    if is_deterministic { SortKey { collation: pg_sys::C_COLLATION_OID, ..key } } else { key }
}

/// The sort keys of a table's stripes.
pub fn sort_keys(table: Rel) -> Vec<SortKey> {
    keys(table)
        .iter()
        .filter(|key| key.label.role != Role::Filter)
        .filter_map(|key| {
            let found = sort_key(attribute(table, key.attribute)?, key.label.direction)?;
            Some(if key.label.role == Role::Segment { in_byte_order(found) } else { found })
        })
        .collect()
}

/// The columns of a role as the option lists them; empty without any.
pub fn list(table: Rel, role: Role) -> String {
    let keys = keys(table);
    let shown = keys.iter().filter(|key| key.label.role == role).filter_map(|key| {
        let direction = if role == Role::Order { key.label.direction.to_string() } else { String::new() };
        Some(format!("{}{direction}", quoted(&name(attribute(table, key.attribute)?))))
    });
    shown.collect::<Vec<_>>().join(", ")
}

/// Gives a role to the columns that a list names, and takes it from all others.
pub fn set_list(table: Rel, role: Role, text: &str) {
    let named = parse_list(role, text).or_raise();
    let mut wanted = Vec::new();
    for (key, position) in named.iter().zip(1..) {
        let found = table.descriptor().attributes().iter().find(|a| !a.attisdropped && name(a) == key.column);
        let attribute = found.ok_or_else(|| OrochiError::InvalidOption {
            what: format!("column \"{}\" of table \"{}\" does not exist", key.column, table.name()),
            hint: "Use columns of the table in segment_by, order_by and bloom_filter.".into(),
        });
        let attribute = attribute.or_raise();
        require_type(table, attribute, role);
        wanted.push((attribute.attnum, Labelled { role, position, direction: key.direction }));
    }
    let mut old = keys(table);
    let others = |old: &[Key], attribute| -> Vec<Labelled> {
        old.iter().filter(|key| key.attribute == attribute && key.label.role != role).map(|key| key.label).collect()
    };
    for (attribute, labelled) in &wanted {
        let mut labels = others(&old, *attribute);
        labels.push(*labelled);
        labels.sort_by_key(|label| label.role);
        set_label(table, *attribute, &labels);
    }
    old.retain(|key| !wanted.iter().any(|(attribute, _)| *attribute == key.attribute));
    for key in old.iter().filter(|key| key.label.role == role) {
        set_label(table, key.attribute, &others(&old, key.attribute));
    }
}

/// Raises an error unless the label is valid for the column.
pub fn check_label(table: Rel, attribute_number: i32, text: &str) {
    let Some(labels) = parse_label(text) else {
        OrochiError::InvalidOption {
            what: format!("invalid columnar option for a column: \"{text}\""),
            hint: "Specify a comma-separated list of segment_by=N, order_by=N [DESC] [NULLS LAST] and bloom_filter=N, where N is the column's position in that option.".into(),
        }
        .raise();
    };
    if let Some(attribute) = i16::try_from(attribute_number).ok().and_then(|number| attribute(table, number)) {
        labels.iter().for_each(|label| require_type(table, attribute, label.role));
    }
}

/// Removes all roles from a table's columns.
pub fn forget(table: Rel) {
    let mut labelled: Vec<i16> = keys(table).iter().map(|key| key.attribute).collect();
    labelled.sort_unstable();
    labelled.dedup();
    labelled.into_iter().for_each(|attribute| set_label(table, attribute, &[]));
}

fn attribute(table: Rel<'_>, number: i16) -> Option<&pg_sys::FormData_pg_attribute> {
    table.descriptor().attributes().get(usize::try_from(number).ok()?.checked_sub(1)?)
}

fn name(attribute: &pg_sys::FormData_pg_attribute) -> String {
    // SAFETY: `attname` is a `name`, which is NUL-terminated.
    unsafe { CStr::from_ptr(attribute.attname.data.as_ptr()) }.to_string_lossy().into_owned()
}

/// How to sort by a column; `None` if its type has no order.
fn sort_key(attribute: &pg_sys::FormData_pg_attribute, direction: Direction) -> Option<SortKey> {
    let (less, greater) = catalog::types::ordering_operators(attribute.atttypid);
    let operator = if direction.descending { greater } else { less };
    operator.is_valid().then_some(SortKey {
        attribute: attribute.attnum,
        operator,
        collation: attribute.attcollation,
        nulls_first: direction.nulls_first,
    })
}

fn require_type(table: Rel, attribute: &pg_sys::FormData_pg_attribute, role: Role) {
    let (fits, lacking, hint) = match role {
        Role::Segment | Role::Order => (
            sort_key(attribute, Direction::default()).is_some(),
            "sorting",
            "Columns in segment_by and order_by must have a type with a btree operator class.",
        ),
        Role::Filter => (
            has_equality_hash(columns::order(attribute.atttypid)),
            "Bloom filters",
            "Columns in bloom_filter must have an integer, numeric, string, bytea, uuid, date, time or timestamp type.",
        ),
    };
    if !fits {
        OrochiError::InvalidOption {
            what: format!(
                "type of column \"{}\" of table \"{}\" does not support {lacking}",
                name(attribute),
                table.name()
            ),
            hint: hint.into(),
        }
        .raise();
    }
}

fn quoted(name: &str) -> String {
    let plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        && name.chars().next().is_some_and(|c| !c.is_ascii_digit());
    if plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn invalid(role: Role, value: &str, hint: &str) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("invalid value for columnar option \"{}\": \"{value}\"", role.option()),
        hint: hint.into(),
    }
}

/// An identifier, folded to lower case unless it is quoted, and what follows it.
fn identifier(text: &str) -> Option<(String, &str)> {
    if let Some(quoted) = text.strip_prefix('"') {
        let mut name = String::new();
        let mut chars = quoted.char_indices();
        while let Some((at, c)) = chars.next() {
            if c != '"' {
                name.push(c);
            } else if quoted[at + 1..].starts_with('"') {
                name.push('"');
                chars.next();
            } else {
                return (!name.is_empty()).then_some((name, &quoted[at + 1..]));
            }
        }
        return None;
    }
    let end = text.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$')).unwrap_or(text.len());
    (end > 0).then(|| (text[..end].to_lowercase(), &text[end..]))
}

/// The parts of a text between commas that are not within double quotes, without empty ones.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut inside) = (Vec::new(), 0, false);
    for (at, c) in text.char_indices() {
        match c {
            '"' => inside = !inside,
            ',' if !inside => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts.retain(|part| !part.trim().is_empty());
    parts
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn lists_are_read_as_they_are_shown() {
        let text = "time DESC, \"Odd, \"\"name\"\"\" NULLS FIRST, b DESC NULLS LAST, c";
        let keys = parse_list(Role::Order, text).expect("valid");
        let shown: Vec<String> = keys.iter().map(|key| format!("{}{}", quoted(&key.column), key.direction)).collect();
        assert_eq!(shown.join(", "), text);
        assert_eq!(keys[1].column, "Odd, \"name\"");
        let folded = parse_list(Role::Segment, " Host ,region").expect("valid");
        assert_eq!(folded.iter().map(|key| key.column.as_str()).collect::<Vec<_>>(), ["host", "region"]);
        assert_eq!(parse_list(Role::Order, "").expect("valid"), []);
    }

    #[test]
    fn what_is_no_list_of_columns_is_refused() {
        for text in ["time upwards", "a NULLS", "\"", "\"\"", "a, a", "-", "a b c", "a DESC NULLS ROW"] {
            assert!(parse_list(Role::Order, text).is_err(), "{text}");
        }
        assert!(parse_list(Role::Segment, "a DESC").is_err());
    }

    #[test]
    fn labels_are_read_as_they_are_written() {
        for text in ["segment_by=1", "order_by=2 DESC NULLS LAST", "order_by=16", "order_by=1 NULLS FIRST"] {
            assert_eq!(Labelled::parse(text).map(|label| label.to_string()).as_deref(), Some(text));
        }
        let both = "segment_by=1, bloom_filter=2";
        assert_eq!(
            parse_label(both)
                .map(|labels| labels.iter().map(Labelled::to_string).collect::<Vec<_>>().join(", "))
                .as_deref(),
            Some(both)
        );
        assert_eq!(parse_label("bloom_filter=1, bloom_filter=2"), None);
        for text in ["", "segment_by", "segment_by=0", "order_by=17", "order_by=1 UP", "colour=1"] {
            assert_eq!(Labelled::parse(text), None, "{text}");
        }
    }
}
