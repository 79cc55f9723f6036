//! SQL whose part aliases are filled in when it is sent, because they carry the version of the cluster map.

use crate::cluster::metadata::{part, placement};
use crate::pg::catalog::BuiltinType;
use crate::pg::node::{EntryKind, Ref, children, construct, field, items, set};
use crate::pg::pg_sys::{Query, RangeTblEntry};
use std::ffi::CString;

/// Encloses the number of an alias. SQL cannot contain it.
pub const DELIMITER: &str = "\0";

/// The placeholder for an alias.
pub fn alias(number: usize) -> String {
    format!("{DELIMITER}{number}{DELIMITER}")
}

/// The template of SQL whose part aliases have this version.
pub fn from_sql(sql: &str, version: u64) -> String {
    let first = part::alias(version, 0);
    let mut pieces = sql.split(&first[..first.len() - 1]);
    let start = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(start, |template, piece| {
        let (number, rest) = piece.split_at(piece.bytes().take_while(u8::is_ascii_digit).count());
        template + DELIMITER + number + DELIMITER + rest
    })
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
    for entry in query.levels().into_iter().flat_map(|level| level.entries()) {
        let is_distributed =
            entry.is_relation() && placement::of(entry.relid).is_some_and(|table| table.group().is_some());
        let name = match entry.kind() {
            _ if is_distributed => {
                count += 1;
                part::alias(version, count)
            }
            // An expanded view has no alias, which PostgreSQL 15 requires.
            EntryKind::Subquery if entry.alias.is_null() => entry.name(),
            _ => continue,
        };
        let columns = field!(entry.alias).map_or_else(Vec::new, |alias| children!(alias.colnames));
        set!(entry, alias = construct::alias(&CString::new(name).unwrap_or_default(), columns));
    }
    let text = on_one_line(&super::query_text(query));
    from_sql(&text, version)
}

/// Removes the deparser's indentation. It writes no comments, dollar quotes or backslash escapes.
pub fn on_one_line(sql: &str) -> String {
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

/// Whether the SQL of a rewritten query says all that its tree does.
pub fn survives_deparsing(query: Ref<Query>) -> bool {
    let has_whole_rows = query.node().contains(&mut |node| {
        node.as_var().is_some_and(|row| row.varattno == 0 && BuiltinType::Record.is(row.vartype))
    });
    // The deparser makes column names unique, which `to_json(row)` would show.
    let has_duplicate_names = |entry: Ref<RangeTblEntry>| {
        let names = field!(entry.eref).map_or_else(Vec::new, |names| children!(names.colnames));
        let is_visible = !entry.is_relation() && (!entry.is_join() || !entry.alias.is_null());
        is_visible
            && names.iter().enumerate().any(|(index, name)| names[..index].iter().any(|other| other.equals(*name)))
    };
    query.levels().into_iter().all(|level| {
        !level.has_ties()
            && items!(level.rowMarks, RowMarkClause).all(|mark| !mark.pushedDown)
            && level.entries().all(|entry| {
                !entry.security_barrier
                    && entry.kind() != EntryKind::NamedTuplestore
                    // In the action of a rule. The deparser would omit the tables that it refers to.
                    && (entry.kind() != EntryKind::Values || !entry.lateral)
                    && !(has_whole_rows && has_duplicate_names(entry))
            })
    })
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
