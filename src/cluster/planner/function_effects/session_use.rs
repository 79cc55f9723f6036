//! Finds what ties a function to the backend of its caller. Like the other effects, this errs towards too much.

use super::{Effects, source};
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::{self, RelKind, expressions, label, lookup, names, relations};
use crate::pg::memory::stack;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::Oid;
use crate::pg::server::function_language;
use std::ffi::CString;

/// DDL, and state that only the client's backend has.
const SESSION_WORDS: &str = "create alter drop truncate grant revoke analyze refresh reindex listen unlisten prepare \
    deallocate discard refcursor pg_temp pg_current_xact_id pg_current_xact_id_if_assigned txid_current \
    txid_current_if_assigned pg_current_snapshot txid_current_snapshot setseed";

/// Describes the first obstacle in a function or its callees.
pub fn find(function: Oid) -> Option<String> {
    let all = std::iter::once(function).chain(Effects::of(function).callees.clone());
    all.filter(|function| !function_language::is_compiled(*function)).find_map(|function| {
        match expressions::standard_body(function) {
            Some(tree) => in_tree(tree, &mut Vec::new()),
            None => in_source(&expressions::function_source(function)),
        }
    })
}

/// Describes a COMMIT or ROLLBACK in a function or its callees.
pub fn transaction_control(function: Oid) -> Option<String> {
    words(function).find(|word| ["commit", "rollback"].contains(&word.as_str())).map(|word| format!("\"{word}\""))
}

/// Whether a function has the same effect on any node, although its owner has not declared so: it runs only static SQL, and uses neither
/// catalogs, OIDs nor sequences.
pub fn is_independent_of_node(function: Oid) -> bool {
    let is_readable = |function: Oid| {
        function_language::is_sql_or_plpgsql(function) && expressions::standard_body(function).is_none()
    };
    let is_local = |word: String| {
        ["pg_", "orochi", "inet_", "txid_", "to_reg", "query_to_"].iter().any(|prefix| word.starts_with(prefix))
            || "execute information_schema oid tableoid regclass regtype regproc nextval random version"
                .split(' ')
                .any(|it| it == word)
    };
    let effects = Effects::of(function);
    let mut callees =
        effects.callees.iter().copied().filter(|it| catalog::Volatility::of(*it) != catalog::Volatility::Immutable);
    is_readable(function)
        && callees.all(is_readable)
        && effects.read_settings.are_custom()
        && !words(function).any(is_local)
}

fn words(function: Oid) -> impl Iterator<Item = String> {
    let all = std::iter::once(function).chain(Effects::of(function).callees.clone());
    all.filter(|it| !function_language::is_compiled(*it))
        .flat_map(|it| source::scan(&expressions::function_source(it)).words)
}

fn in_word(word: &str) -> Option<String> {
    SESSION_WORDS.split(' ').any(|other| other == word).then(|| format!("\"{word}\""))
}

fn in_source(text: &str) -> Option<String> {
    source::scan(text).words.into_iter().find_map(|word| {
        let named = lookup::relations_named(&CString::new(word.as_str()).ok()?);
        in_word(&word).or_else(|| named.into_iter().find_map(|relation| in_relation(relation, &mut Vec::new())))
    })
}

fn in_tree(tree: NodeRef, visited: &mut Vec<Oid>) -> Option<String> {
    let mut found = None;
    tree.contains(&mut |node| {
        let mut tables = node.as_query().into_iter().flat_map(|query| query.entries()).filter_map(|it| it.relation());
        let called = node.functions().into_iter().find_map(|it| in_word(&names::display(names::function(it))));
        found = called.or_else(|| tables.find_map(|table| in_relation(table, visited)));
        found.is_some()
    });
    found
}

fn in_relation(relation: Oid, visited: &mut Vec<Oid>) -> Option<String> {
    stack::check_depth();
    let class =
        relations::class(relation).filter(|_| catalog::is_user_defined(relation) && !visited.contains(&relation))?;
    visited.push(relation);
    // Orochi's own relations have common names, and a session with temporary tables delegates nothing.
    let is_ours = [c"orochi", c"orochi_internal"].iter().any(|name| lookup::schema(name) == Some(class.relnamespace));
    let is_local = match RelKind::of(relation) {
        _ if is_ours || catalog::is_temporary_schema(class.relnamespace) => false,
        RelKind::VIEW => return in_tree(relations::view_query(relation)?.node(), visited),
        RelKind::SEQUENCE => label::get(relation, 0, c"orochi_sequence").is_none(),
        RelKind::COMPOSITE_TYPE => false,
        _ => lookup::index_table(relation).is_none() && Distribution::of(relation).is_none(),
    };
    is_local.then(|| format!("local relation {}", relations::sql_name(relation)))
}
