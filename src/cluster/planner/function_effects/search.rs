//! Collects the effects of a function, and of all code that it may reach.
//!
//! The search path of a call is not known in advance, so an unqualified name stands for all objects with that name.

use super::body::{Body, relations_named};
use super::cache::Sources;
use super::{Effects, SNAPSHOT_FUNCTION, Settings, compiled, domains, observation, session_use};
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::implicit_code::{self, Conversion};
use crate::pg::catalog::{self, Catalog, RelKind, TypeKind, Volatility, expressions, invalidation};
use crate::pg::catalog::{label, lookup, name_changes, names, relations};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, View};
use crate::pg::partition;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::function_language;
use crate::pg::session_state::CatalogCache;
use crate::pg::statement::raw_syntax::Mention;
use pgrx::pg_catalog::pg_proc::{PgProc, ProKind};
use std::collections::HashSet;
use std::ffi::{CStr, CString};
use std::rc::Rc;

/// CASE, IN, BETWEEN, USING and NULLIF use these without naming them.
const COMPARISONS: [&CStr; 6] = [c"=", c"<>", c"<", c"<=", c">", c">="];
/// Utility statements without an effect that is tracked.
const HARMLESS_COMMANDS: [&str; 2] = ["NOTIFY", "SET CONSTRAINTS"];
/// They run code that is not analyzed, but are no DDL.
const UNKNOWN_COMMANDS: [&str; 3] = ["DO", "COPY", "CHECKPOINT"];
const CASCADING_ACTIONS: [u32; 6] = [
    pg_sys::F_RI_FKEY_CASCADE_DEL,
    pg_sys::F_RI_FKEY_CASCADE_UPD,
    pg_sys::F_RI_FKEY_SETNULL_DEL,
    pg_sys::F_RI_FKEY_SETNULL_UPD,
    pg_sys::F_RI_FKEY_SETDEFAULT_DEL,
    pg_sys::F_RI_FKEY_SETDEFAULT_UPD,
];

/// How the search has reached an object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Path {
    /// Its queries use the snapshot of the first caller's statement.
    is_stable: bool,
    /// The functions that it calls do. An SQL function may be inlined, even if it is VOLATILE.
    has_stable_calls: bool,
    /// No body names it. It belongs to a table or type, as a trigger does.
    is_implicit: bool,
}

impl Path {
    const START: Self = Self { is_stable: true, has_stable_calls: true, is_implicit: false };

    fn implicit(self) -> Self {
        Self { is_implicit: true, ..self }
    }
}

#[derive(Default)]
struct Search {
    found: Effects,
    sources: Sources,
    /// With a schema for each tenant, many bodies have the same names, and each name has many objects.
    mentions: HashSet<(Mention, Path)>,
    hints: HashSet<(CString, Path)>,
    functions: HashSet<(Oid, Path)>,
    relations: HashSet<(Oid, Path)>,
    targets: HashSet<Oid>,
    types: HashSet<(Oid, Path)>,
    /// A polymorphic or trigger function has values of types that it does not name.
    has_any_type: bool,
    /// Those of the bodies that are strings, whose casts and comparisons are unresolved.
    source_paths: HashSet<Path>,
}

pub fn effects_of(function: Oid) -> (Effects, Sources) {
    // Any new function or cast may be what a name in a body means.
    invalidation::reset_plans_when_functions_change();
    let mut search = Search::default();
    search.function(function, Path::START);
    search.implicit_conversions();
    let mut found = search.found;
    found.callees = search.functions.iter().map(|(callee, _)| *callee).filter(|callee| *callee != function).collect();
    found.relations = search.relations.iter().map(|(relation, _)| *relation).chain(search.targets).collect();
    for list in [&mut found.callees, &mut found.relations, &mut found.tables] {
        list.sort_unstable_by_key(|object| object.to_u32());
        list.dedup();
    }
    found.session.check_changed_settings(&found.changed_settings);
    found.session.depends_on_node |= !found.read_settings.are_custom();
    search.sources.relations.extend(&found.relations);
    (found, search.sources)
}

/// The casts and operators whose functions may have effects.
fn conversions() -> Rc<Vec<Conversion>> {
    thread_local! {
        static CACHE: CatalogCache<Rc<Vec<Conversion>>> = const { CatalogCache::for_functions() };
    }
    CatalogCache::get(&CACHE, Oid::INVALID, || {
        let mut all = implicit_code::user_casts_and_operators();
        all.retain(|conversion| !compiled::is_inert(conversion.function));
        Rc::new(all)
    })
}

/// The last part of a name in a string, as it is and in lowercase.
fn names_in_literal(literal: &CStr) -> impl Iterator<Item = CString> {
    let last = literal.to_bytes().rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let unquoted = Vec::from_iter(last.iter().copied().filter(|byte| *byte != b'"'));
    [unquoted.to_ascii_lowercase(), unquoted].into_iter().flat_map(CString::new)
}

fn may_take_lock(mention: &Mention) -> bool {
    match mention {
        Mention::Relation(_) | Mention::Command(_) => true,
        Mention::Call { function, .. } => {
            function.name.as_bytes().starts_with(b"pg_advisory_")
                || lookup::functions_named(&function.name).into_iter().any(observation::by_function)
        }
        _ => false,
    }
}

/// The shards and chunks that Orochi creates have no triggers or constraints but those of their table.
fn user_partitions(table: Oid) -> Vec<Oid> {
    let has_shards = Distribution::of(table).is_some() && partition::is_by_hash(table);
    if has_shards || label::get(table, 0, label::HYPERTABLE).is_some() {
        return Vec::new();
    }
    partition::below(table)
}

impl Search {
    fn function(&mut self, function: Oid, path: Path) {
        if !catalog::is_user_defined(function) {
            return self.builtin(function, path);
        }
        if !self.functions.insert((function, path)) {
            return;
        }
        stack::check_depth();
        // A function that only shares its name with a callee may have been dropped since the plan was made.
        let Some(definition) = PgProc::new(function) else { return };
        let volatility = Volatility::of(function);
        let is_mutable = volatility != Volatility::Immutable;
        let standard_body = expressions::standard_body(function);
        let is_string = function_language::is_sql_or_plpgsql(function) && standard_body.is_none();
        self.found.session.depends_on_node |= is_mutable && !is_string && !path.is_implicit;
        if catalog::extension_of(Catalog::Function.object(function)).as_deref() == Some("orochi") {
            self.found.reads_any_table |= names::function(function).as_deref() == Some(SNAPSHOT_FUNCTION);
            self.found.calls_orochi |= is_mutable;
            return;
        }
        if definition.prokind() == ProKind::Aggregate {
            let dependencies = catalog::dependencies(Catalog::Function.object(function));
            for (_, support) in dependencies.into_iter().filter(|(catalog, _)| Catalog::Function.is(*catalog)) {
                self.function(support, path);
            }
            return;
        }
        if let Some(defaults) = expressions::default_arguments(function) {
            self.tree(defaults, path);
        }
        for kind in definition.proallargtypes().into_iter().chain([definition.prorettype()]) {
            self.has_any_type |= is_string && kind != pg_sys::VOIDOID && TypeKind::of(kind) == TypeKind::Pseudo;
            self.kind(kind, path);
        }
        self.found.may_write |= volatility == Volatility::Volatile;
        let is_stable = path.has_stable_calls && volatility != Volatility::Volatile;
        let has_stable_calls = is_stable || path.has_stable_calls && function_language::is_sql(function);
        let inner = Path { is_stable, has_stable_calls, ..path };
        if function_language::is_compiled(function) {
            if !compiled::is_inert(function) {
                self.unknown("a function in C", volatility, inner);
            }
        } else if let Some(tree) = standard_body {
            self.tree(tree, inner);
        } else {
            self.source(&Body::parse(function), volatility, inner);
        }
    }

    fn builtin(&mut self, function: Oid, path: Path) {
        if compiled::runs_queries(function) {
            // They use the active snapshot, even if they are VOLATILE.
            let path = Path { is_stable: path.has_stable_calls, ..path };
            self.unknown("a function that runs queries", Volatility::Stable, path);
        }
        self.found.reads_drawn_values |= observation::is_drawn_value_reader(function);
        if function.to_u32() == pg_sys::F_PG_SHOW_ALL_SETTINGS {
            self.found.read_settings.add(&Settings::any());
        }
    }

    /// Code that may do whatever its volatility allows.
    fn unknown(&mut self, description: &str, volatility: Volatility, path: Path) {
        self.found.reads_any_table |= path.is_stable;
        if volatility == Volatility::Immutable {
            return;
        }
        self.found.read_settings.add(&Settings::any());
        self.found.changed_settings.add(&Settings::any());
        self.found.session.add_doubt(description.into());
    }

    fn source(&mut self, body: &Body, volatility: Volatility, path: Path) {
        self.source_paths.insert(path.implicit());
        if let Some(reason) = body.unknown {
            self.unknown(reason, volatility, path);
        }
        // A row trigger runs on the node of its row, whichever backend has started the statement.
        if !path.is_implicit {
            let may_wait = || volatility == Volatility::Volatile && body.mentions.iter().any(may_take_lock);
            self.found.session.check_handlers(&body.handled_conditions, may_wait);
        }
        for name in body.names() {
            self.identifier(&name, path);
            self.sources.names.insert(name);
        }
        for hint in &body.hints {
            if !self.hints.insert((hint.clone(), path)) {
                continue;
            }
            lookup::relations_named(hint).into_iter().for_each(|relation| self.relation(relation, path));
            let functions = lookup::functions_named(hint).into_iter();
            functions.filter(|it| catalog::is_user_defined(*it)).for_each(|function| self.function(function, path));
        }
        for mention in &body.mentions {
            if self.mentions.insert((mention.clone(), path)) {
                self.mention(mention, path);
            }
        }
    }

    fn identifier(&mut self, name: &CStr, path: Path) {
        if session_use::is_session_name(name) {
            self.session_use(name.to_string_lossy().into_owned(), path);
        }
        self.found.session.depends_on_node |= !path.is_implicit && session_use::is_node_name(name);
    }

    /// A trigger or a default runs where its table is, and often works there. So it is only a reason for doubt.
    fn session_use(&mut self, description: String, path: Path) {
        if path.is_implicit {
            self.found.session.add_doubt(description);
        } else {
            self.found.session.add_obstacle(description);
        }
    }

    fn mention(&mut self, mention: &Mention, path: Path) {
        let setting = |name: Option<&CString>| Settings::named(name.map(|name| name.as_bytes()));
        match mention {
            Mention::Relation(name) => relations_named(name).into_iter().for_each(|it| self.relation(it, path)),
            Mention::Target(name) => {
                self.sources.names.insert(name.name.clone());
                relations_named(name).into_iter().for_each(|it| self.target(it))
            }
            Mention::Call { function, literals } => self.call(&function.name, literals, path),
            Mention::Operator(name) if COMPARISONS.contains(&name.as_c_str()) => {}
            Mention::Operator(name) => {
                for operator in conversions().iter().filter(|it| it.operator.as_ref() == Some(name)) {
                    self.conversion(operator, path);
                }
            }
            Mention::Type(name) => lookup::types_named(&name.name).into_iter().for_each(|it| self.kind(it, path)),
            Mention::Field(name) => self.field(name, path),
            Mention::Identifier(_) | Mention::Literal(_) => {}
            Mention::Set(name) => self.found.changed_settings.add(&setting(name.as_ref())),
            Mention::Show(name) => {
                self.found.read_settings.add(&setting(Some(name).filter(|name| name.as_c_str() != c"all")));
            }
            Mention::TransactionControl => self.found.session.ends_transactions |= !path.is_implicit,
            Mention::Cursor => self.found.session.add_doubt("a cursor".into()),
            Mention::Command(tag) if HARMLESS_COMMANDS.contains(&tag.as_str()) => {}
            Mention::Command(tag) => {
                if !UNKNOWN_COMMANDS.contains(&tag.as_str()) {
                    self.session_use(tag.clone(), path);
                }
                self.unknown(tag, Volatility::Volatile, path);
            }
        }
    }

    fn conversion(&mut self, conversion: &Conversion, path: Path) {
        let readers = [pg_sys::F_CURRENT_SETTING_TEXT, pg_sys::F_CURRENT_SETTING_TEXT_BOOL];
        if readers.contains(&conversion.function.to_u32()) {
            self.found.read_settings.add(&Settings::any());
        }
        self.function(conversion.function, path);
    }

    fn call(&mut self, name: &CStr, literals: &[Option<CString>], path: Path) {
        let first = literals.first().and_then(Option::as_ref);
        let setting = || Settings::named(first.map(|name| name.as_bytes()));
        match name.to_bytes() {
            b"current_setting" => self.found.read_settings.add(&setting()),
            b"set_config" => self.found.changed_settings.add(&setting()),
            _ => {}
        }
        let mut takes_relations = false;
        for function in lookup::functions_named(name) {
            let Some(definition) = PgProc::new(function) else { continue };
            takes_relations |= definition.proargtypes().contains(&pg_sys::REGCLASSOID)
                || definition.prorettype() == pg_sys::REGCLASSOID;
            self.function(function, path);
        }
        for name in literals.iter().flatten().filter(|_| takes_relations).flat_map(|it| names_in_literal(it)) {
            lookup::relations_named(&name).into_iter().for_each(|relation| self.require_shared(relation, path));
            self.sources.names.insert(name);
        }
        // A cast can be written like a call.
        lookup::types_named(name).into_iter().for_each(|kind| self.kind(kind, path));
    }

    /// `row.name` calls a function of one argument if there is no such column. It can also be a cast.
    fn field(&mut self, name: &CStr, path: Path) {
        for function in lookup::functions_named(name).into_iter().filter(|it| catalog::is_user_defined(*it)) {
            let takes_one = |it: PgProc| it.pronargs() >= 1 && it.pronargs() - it.pronargdefaults() <= 1;
            if PgProc::new(function).is_some_and(takes_one) && !compiled::is_inert(function) {
                self.function(function, path.implicit());
            }
        }
        let domains = lookup::types_named(name).into_iter().filter(|it| TypeKind::of(*it) == TypeKind::Domain);
        domains.for_each(|domain| self.kind(domain, path));
    }

    /// An analyzed expression or query.
    fn tree(&mut self, tree: NodeRef, path: Path) {
        tree.walk(|node| {
            if let Some(call) = Effects::of_setting_call(node) {
                self.found.read_settings.add(&call.read_settings);
                self.found.changed_settings.add(&call.changed_settings);
            }
            for function in node.functions() {
                if let Some(name) = names::function(function).filter(|name| session_use::is_session_name(name)) {
                    self.identifier(&name, path);
                }
                self.function(function, path);
            }
            if let Some(kind) = domains::checked_type(node) {
                self.kind(kind, path);
            }
            match node.view() {
                View::Const(value) if value.consttype == pg_sys::REGCLASSOID && !path.is_implicit => {
                    let relation = node.datum().map(|value| Oid::from(value.value() as u32));
                    relation.into_iter().for_each(|relation| self.require_shared(relation, path));
                }
                View::Query(query) => {
                    for relation in query.entries().filter_map(|entry| entry.relation()) {
                        self.relation(relation, path);
                    }
                    if let Some(target) = query.entry(query.resultRelation).and_then(|entry| entry.relation()) {
                        self.target(target);
                    }
                }
                _ => {}
            }
        });
    }

    fn require_shared(&mut self, relation: Oid, path: Path) {
        self.sources.relations.insert(relation);
        if catalog::is_user_defined(relation) && session_use::is_local(relation) {
            self.session_use(format!("local relation {}", relations::sql_name(relation)), path);
        }
    }

    fn is_settings_view(relation: Oid) -> bool {
        !catalog::is_user_defined(relation) && names::relation(relation).as_deref() == Some(c"pg_settings")
    }

    fn relation(&mut self, relation: Oid, path: Path) {
        if Self::is_settings_view(relation) {
            self.found.read_settings.add(&Settings::any());
        }
        if !catalog::is_user_defined(relation) || !self.relations.insert((relation, path)) {
            return;
        }
        stack::check_depth();
        let Some(class) = relations::class(relation) else { return };
        self.require_shared(relation, path);
        self.kind(class.reltype, path);
        let view = relations::view_query(relation).filter(|_| RelKind::new(class.relkind) == RelKind::VIEW);
        if path.is_stable {
            self.found.tables.push(relation);
            match Distribution::of(relation) {
                Some(Distribution::Hash { group, .. }) => _ = self.found.groups.insert(group),
                _ => self.found.reads_here |= view.is_none(),
            }
        }
        if let Some(query) = view {
            self.tree(query.node(), path);
        }
        if class.relrowsecurity {
            implicit_code::policies(relation).into_iter().for_each(|policy| self.tree(policy, path.implicit()));
        }
    }

    /// What runs when a relation is written.
    fn target(&mut self, relation: Oid) {
        if Self::is_settings_view(relation) {
            self.found.changed_settings.add(&Settings::any());
        }
        // Only a VOLATILE function can write, and is then not inlined.
        let path = Path { is_stable: false, has_stable_calls: false, is_implicit: true };
        if !catalog::is_user_defined(relation) || !self.targets.insert(relation) {
            return;
        }
        stack::check_depth();
        let Some(class) = relations::class(relation) else { return };
        let trees = implicit_code::defaults(relation).into_iter().chain(implicit_code::write_expressions(relation));
        trees.for_each(|tree| self.tree(tree, path));
        for (function, other_table) in implicit_code::trigger_functions(relation) {
            self.function(function, path);
            if CASCADING_ACTIONS.contains(&function.to_u32()) {
                self.target(other_table);
            }
        }
        if class.relhassubclass {
            user_partitions(relation).into_iter().for_each(|partition| self.target(partition));
        }
        // The tables of an updatable view.
        if let Some(query) = relations::view_query(relation) {
            query.entries().filter_map(|entry| entry.relation()).for_each(|table| self.target(table));
        }
    }

    /// A type that values may have, with the constraints of its domains.
    fn kind(&mut self, kind: Oid, path: Path) {
        let path = path.implicit();
        if !catalog::is_user_defined(kind) || !self.types.insert((kind, path)) {
            return;
        }
        stack::check_depth();
        self.sources.relations.insert(catalog::type_relation(kind));
        if TypeKind::of(kind) == TypeKind::Domain {
            name_changes::watch_type(kind);
            let trees = implicit_code::domain_constraints(kind).into_iter().chain(implicit_code::domain_default(kind));
            trees.for_each(|tree| self.tree(tree, path));
        }
        implicit_code::type_parts(kind).into_iter().for_each(|part| self.kind(part, path));
    }

    /// Adds the casts and comparisons between the types that have been found, until those lead to no further function.
    fn implicit_conversions(&mut self) {
        if self.source_paths.is_empty() {
            return;
        }
        let all = conversions();
        loop {
            let known = self.functions.len();
            let types = HashSet::<Oid>::from_iter(self.types.iter().map(|(kind, _)| *kind));
            let has_any_type = self.has_any_type;
            let may_occur = |kind: &Oid| has_any_type || !catalog::is_user_defined(*kind) || types.contains(kind);
            for conversion in all.iter().filter(|conversion| conversion.types.iter().all(may_occur)) {
                if conversion.operator.as_deref().is_none_or(|name| COMPARISONS.contains(&name)) {
                    self.source_paths.clone().into_iter().for_each(|path| self.conversion(conversion, path));
                }
            }
            if self.functions.len() == known {
                return;
            }
        }
    }
}
