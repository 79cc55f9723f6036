//! SQL whose part aliases are filled in when it is sent, because they carry the version of the cluster map.

use crate::cluster::definition::Distribution;
use crate::cluster::part;
use crate::pg::node::{Ref, field, items};
use crate::pg::pg_sys::{self, Query, RTEKind};
use std::ffi::CString;

/// Encloses the number of an alias. SQL cannot contain it.
pub const DELIMITER: &str = "\0";

/// The placeholder for an alias.
pub fn alias(number: usize) -> String {
    format!("{DELIMITER}{number}{DELIMITER}")
}

pub fn render(template: &str, alias: impl Fn(usize) -> String) -> String {
    let mut text = String::with_capacity(template.len() + 32);
    for (index, piece) in template.split(DELIMITER).enumerate() {
        match index % 2 {
            0 => text += piece,
            _ => text += &alias(piece.parse().unwrap_or(0)),
        }
    }
    text
}

/// The template of a rewritten SELECT in which every distributed table stands for a node's part.
pub fn of_query(query: Ref<Query>) -> String {
    // No literal or name in the query contains an alias of a random version.
    let version = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
    let query = query.copy();
    let mut count = 0;
    for entry in query.levels().into_iter().flat_map(|level| items!(level.rtable, RangeTblEntry)) {
        let is_distributed = entry.rtekind == RTEKind::RTE_RELATION
            && matches!(Distribution::of(entry.relid), Some(Distribution::Hash { .. }));
        let name = match entry.rtekind {
            _ if is_distributed => {
                count += 1;
                part::alias(version, count)
            }
            // An expanded view has no alias, which PostgreSQL 15 requires.
            RTEKind::RTE_SUBQUERY if entry.alias.is_null() => entry.name(),
            _ => continue,
        };
        let columns = field!(entry.alias).map_or(std::ptr::null_mut(), |alias| alias.colnames);
        // SAFETY: the entry belongs to the copy, and makeAlias copies the name.
        unsafe { (*entry.raw()).alias = pg_sys::makeAlias(CString::new(name).unwrap_or_default().as_ptr(), columns) };
    }
    // SAFETY: a handle's query; the deparser locks its tables.
    let text = on_one_line(&unsafe { super::statement(query.raw()) });
    (1..=count).rev().fold(text, |text, number| text.replace(&part::alias(version, number), &alias(number)))
}

/// Removes the deparser's indentation. It writes no comments, dollar quotes or backslash escapes.
fn on_one_line(sql: &str) -> String {
    let (mut line, mut quote) = (String::with_capacity(sql.len()), None);
    for letter in sql.trim_start().chars() {
        match (quote, letter) {
            (None, '\'' | '"') => quote = Some(letter),
            (None, ' ' | '\n') if line.ends_with([' ', '(']) => continue,
            (Some(open), _) if open == letter => quote = None,
            _ => {}
        }
        line.push(if quote.is_none() && letter == '\n' { ' ' } else { letter });
    }
    line
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn aliases_are_filled_in() {
        assert_eq!(
            render(&format!("SELECT 7 FROM t {}, u {}", alias(1), alias(12)), |number| format!("p{number}")),
            "SELECT 7 FROM t p1, u p12"
        );
    }

    #[test]
    fn quoted_text_keeps_its_whitespace() {
        assert_eq!(
            on_one_line(" SELECT 'a''  \n\"',\n   \"b  '\"\n  FROM ( t)"),
            "SELECT 'a''  \n\"', \"b  '\" FROM (t)"
        );
    }
}
