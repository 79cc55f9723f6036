//! What the difference between two definitions of a table means for its rows. Pure.
//!
//! The DDL between them is unknown, so whatever has more than one explanation leads to a new copy.

use super::{Column, Definition, Partition};
use crate::mirror::local::join;
use crate::mirror::source::pgoutput::Attribute;

/// The rows that may have changed without being streamed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Damage {
    None,
    /// Those that meet a condition.
    Rows(String),
    All,
}

pub fn damage(old: &Definition, new: &Definition) -> Damage {
    let added = Vec::from_iter(new.columns.iter().filter(|column| column.number > old.last_column));
    let mut dropped = old.columns.iter().filter(|column| new.column(column.number).is_none());
    let mut kept = old.columns.iter().filter_map(|before| Some((before, new.column(before.number)?)));
    let partitions = Vec::from_iter(unmatched(old, new).chain(unmatched(new, old)));
    let is_altered = !added.is_empty() || kept.clone().any(|(before, after)| before.version != after.version);
    let is_unknown = (old.version.oid, &old.membership, &old.key) != (new.version.oid, &new.membership, &new.key)
        || old.is_partitioned != new.is_partitioned
        // A volatile default or a USING expression rewrites the table.
        || is_altered && (old.version.file != new.version.file || !partitions.is_empty())
        || added.len() as i16 != new.last_column - old.last_column
        || dropped.any(|before| added.iter().any(|after| after.name == before.name))
        || kept.any(|(before, after)| !keeps_values(before, after))
        || old.types.iter().any(|before| new.types.iter().any(|after| before.changes_values(after)));
    match partitions.iter().map(|partition| partition.condition.as_ref()).collect::<Option<Vec<_>>>() {
        Some(conditions) if !is_unknown && conditions.is_empty() => Damage::None,
        Some(conditions) if !is_unknown => Damage::Rows(join(conditions.iter().map(|it| format!("({it})")), " OR ")),
        _ => Damage::All,
    }
}

fn unmatched<'a>(one: &'a Definition, other: &'a Definition) -> impl Iterator<Item = &'a Partition> {
    one.partitions
        .iter()
        .filter(|it| !other.partitions.iter().any(|twin| (twin.oid, &twin.version) == (it.oid, &it.version)))
}

/// Assumes that the table was not rewritten.
fn keeps_values(before: &Column, after: &Column) -> bool {
    let is_string = |column: &Column| column.type_name == "text" || column.type_name.starts_with("character varying");
    before.generated == after.generated && (before.type_oid == after.type_oid || is_string(before) && is_string(after))
}

/// The column numbers of a Relation message that was sent between two definitions; `None` unless they are certain.
///
/// Names prove nothing, since they can change. The message has all columns that both definitions have, and some of the others, in order.
pub fn column_numbers(old: &Definition, new: &Definition, sent: &[Attribute]) -> Option<Vec<i16>> {
    let fits = |column: &Column, attribute: &Attribute| {
        [Some(column), new.column(column.number)].iter().flatten().any(|it| it.type_oid == attribute.type_oid)
    };
    // For each length, up to two explanations of that prefix of the message by old columns.
    let mut prefixes: Vec<Vec<i16>> = vec![Vec::new()];
    for column in old.columns.iter().filter(|column| column.is_published) {
        let without = if new.column(column.number).is_none() { prefixes.clone() } else { Vec::new() };
        prefixes.retain(|prefix| sent.get(prefix.len()).is_some_and(|attribute| fits(column, attribute)));
        prefixes.iter_mut().for_each(|prefix| prefix.push(column.number));
        for prefix in without {
            if prefixes.iter().filter(|other| other.len() == prefix.len()).count() < 2 {
                prefixes.push(prefix);
            }
        }
    }
    let mut complete = prefixes.into_iter().filter_map(|mut numbers| {
        let mut added = new.columns.iter().filter(|column| column.is_published && column.number > old.last_column);
        for attribute in &sent[numbers.len()..] {
            numbers.push(added.next().filter(|column| fits(column, attribute))?.number);
        }
        Some(numbers)
    });
    complete.next().filter(|_| complete.next().is_none())
}

#[cfg(test)]
mod unit {
    use super::*;

    fn table(columns: &[(i16, u32)]) -> Definition {
        let column = |&(number, type_oid)| Column { number, type_oid, is_published: true, ..Column::default() };
        let last_column = columns.last().unwrap().0;
        Definition { columns: columns.iter().map(column).collect(), last_column, ..Definition::default() }
    }

    #[test]
    fn ambiguous_messages_are_rejected() {
        let (old, new) = (table(&[(1, 23), (2, 25)]), table(&[(1, 23), (3, 25), (4, 16)]));
        let numbers = |types: &[u32]| {
            let sent = Vec::from_iter(types.iter().map(|&type_oid| Attribute { name: "", type_oid, is_key: false }));
            column_numbers(&old, &new, &sent)
        };
        assert_eq!(numbers(&[23]), Some(vec![1]));
        assert_eq!(numbers(&[23, 25, 25]), Some(vec![1, 2, 3]));
        assert_eq!(numbers(&[23, 25, 16]), Some(vec![1, 3, 4]));
        assert_eq!(numbers(&[23, 25]), None);
        assert_eq!(numbers(&[23, 16]), None);
    }
}
