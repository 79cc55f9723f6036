//! Finds volatile functions that may query tables.
//!
//! Such a function sees the rows that its statement has modified so far, so these cannot wait in a batch. PostgreSQL does not record what
//! a function body uses. The source is therefore searched for names of relations, for dynamic SQL and for calls of further functions.

use super::{target, tree};
use crate::pg::catalog::{self, Function};
use crate::pg::node::NodeRef;
use crate::pg::{Rel, compat};
use pgrx::pg_sys::{self, Oid};

/// With more functions to inspect, the answer is yes.
const MAX_FUNCTIONS: usize = 64;

/// Whether evaluating a tree may observe earlier changes of the statement that modifies `table`.
pub fn observes_changes(tree: NodeRef, table: Rel) -> bool {
    let mut functions = Vec::new();
    tree.walk(|node| functions.extend(node.functions().into_iter().filter(|function| !catalog::is_builtin(*function))));
    may_query(functions, table)
}

/// The same for the defaults of the columns that are not `given`.
pub fn defaults_observe_changes(table: Rel, given: &[i16]) -> bool {
    let omitted =
        tree::table_columns(table).into_iter().filter(|column| !column.attisdropped && !given.contains(&column.attnum));
    // SAFETY: the table is open and has these columns.
    let mut defaults = omitted
        .filter_map(|column| unsafe { NodeRef::new(pg_sys::build_column_default(table.raw(), column.attnum.into())) });
    defaults.any(|default| observes_changes(default, table))
}

/// The same for BEFORE ROW triggers.
pub fn triggers_observe_changes(table: Rel) -> bool {
    let before_row = (pg_sys::TRIGGER_TYPE_ROW | pg_sys::TRIGGER_TYPE_BEFORE) as i16;
    let triggers = target::triggers(table).into_iter().filter(|trigger| trigger.tgtype & before_row == before_row);
    may_query(triggers.map(|trigger| trigger.tgfoid).collect(), table)
}

fn may_query(mut functions: Vec<Oid>, table: Rel) -> bool {
    functions.retain(|function| catalog::volatility(*function) == pg_sys::PROVOLATILE_VOLATILE);
    functions.sort_unstable_by_key(|function| function.to_u32());
    functions.dedup();
    let mut next = 0;
    while let Some(function) = functions.get(next) {
        next += 1;
        // A body in BEGIN ATOMIC has no source.
        let source = Function::get(*function).source;
        if source.is_empty() || next > MAX_FUNCTIONS {
            return true;
        }
        let names = identifiers(&source);
        for (position, name) in names.iter().enumerate() {
            let previous = position.checked_sub(1).map(|previous| names[previous].as_str());
            let is_sequence = names[position.saturating_sub(2)..position].iter().any(|word| word == "nextval");
            let is_relation =
                !is_sequence && (catalog::relation_exists(None, name) || catalog::relation_exists(previous, name));
            if is_relation || name == "execute" || *name == table.name() {
                return true;
            }
            for called in compat::functions_named(name) {
                if !catalog::is_builtin(called) && !functions.contains(&called) {
                    functions.push(called);
                }
            }
        }
    }
    false
}

/// Every word that might be an identifier, including those in strings and comments.
fn identifiers(source: &str) -> Vec<String> {
    let words = source.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty());
    let quoted = source.split('"').skip(1).filter(|piece| *piece != ".");
    words.map(str::to_ascii_lowercase).chain(quoted.map(str::to_owned)).collect()
}

#[cfg(test)]
mod unit {
    #[test]
    fn identifiers_are_folded_unless_quoted() {
        let found = super::identifiers(r#"SELECT Max(n) FROM "Shop"."Order Lines""#);
        assert!(found.contains(&"max".to_owned()) && found.windows(2).any(|pair| pair == ["Shop", "Order Lines"]));
    }
}
