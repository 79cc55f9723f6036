//! Which tables and settings a user function may use, directly or through other functions and views.
//!
//! PostgreSQL records no dependencies for a body that is a string. So each word in it stands for all relations and functions of that name,
//! in any schema. This errs towards too many. Compiled functions are assumed to use none.

pub(super) mod session_use;
mod source;

pub use source::Settings;

use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::{self, Catalog, Volatility, expressions, lookup, relations};
use crate::pg::memory::stack;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::function_language;
use crate::pg::session_state::CatalogCache;
use pgrx::pg_catalog::pg_proc::{PgProc, ProKind};
use std::collections::{BTreeSet, HashSet};
use std::ffi::{CStr, CString};
use std::rc::Rc;

/// Returns the statement's snapshot on another node, which therefore has to hold one.
pub const SNAPSHOT_FUNCTION: &CStr = c"redirected_snapshot";

#[derive(Default)]
pub struct Effects {
    /// The co-location groups that it reads with its caller's snapshot. A VOLATILE function takes its own.
    pub groups: BTreeSet<String>,
    /// The same for local and reference tables.
    pub reads_here: bool,
    /// The tables of both kinds.
    pub tables: Vec<Oid>,
    /// It has dynamic SQL that runs with that snapshot.
    pub reads_any_table: bool,
    pub may_write: bool,
    /// The other user functions that it may call.
    pub callees: Vec<Oid>,
    pub read_settings: Settings,
    pub changed_settings: Settings,
}

thread_local! {
    static CACHE: CatalogCache<Rc<Effects>> = const { CatalogCache::for_functions() };
}

impl Effects {
    pub fn of(function: Oid) -> Rc<Self> {
        CatalogCache::get(&CACHE, function, || {
            let mut search = Search::default();
            search.function(function, true);
            let callees = search.functions.iter().map(|(callee, _)| *callee).filter(|callee| *callee != function);
            Rc::new(Self { callees: callees.collect(), ..search.found })
        })
    }

    /// Those of a call of `current_setting` or `set_config`.
    pub fn of_setting_call(node: NodeRef) -> Option<Self> {
        let call = node.as_func()?;
        let named = || {
            let arguments = call.positional_arguments();
            let name = arguments.first().and_then(NodeRef::constant_bytes);
            Settings([name.map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())].into())
        };
        match call.funcid.to_u32() {
            pg_sys::F_CURRENT_SETTING_TEXT | pg_sys::F_CURRENT_SETTING_TEXT_BOOL => {
                Some(Self { read_settings: named(), ..Self::default() })
            }
            pg_sys::F_SET_CONFIG => Some(Self { changed_settings: named(), ..Self::default() }),
            _ => None,
        }
    }

    /// Those of the functions that one node calls.
    pub fn of_node(node: NodeRef) -> impl Iterator<Item = Rc<Self>> {
        user_functions(node).map(Self::of).chain(Self::of_setting_call(node).map(Rc::new))
    }
}

/// The names and keywords in a function's source.
pub fn words(source: &str) -> BTreeSet<String> {
    source::scan(source).words
}

pub fn user_functions(node: NodeRef) -> impl Iterator<Item = Oid> {
    node.functions().into_iter().filter(|function| catalog::is_user_defined(*function))
}

/// In its methods, `is_stable` says that no VOLATILE function lies between the object and the first caller.
#[derive(Default)]
struct Search {
    found: Effects,
    functions: HashSet<(Oid, bool)>,
    relations: HashSet<(Oid, bool)>,
}

impl Search {
    fn function(&mut self, function: Oid, is_stable: bool) {
        if !catalog::is_user_defined(function) || !self.functions.insert((function, is_stable)) {
            return;
        }
        if catalog::extension_of(Catalog::Function.object(function)).as_deref() == Some("orochi") {
            self.found.reads_any_table |= catalog::names::function(function).as_deref() == Some(SNAPSHOT_FUNCTION);
            return;
        }
        stack::check_depth();
        // A function that only shares its name with a callee may have been dropped since the plan was made.
        let Some(definition) = PgProc::new(function) else { return };
        if definition.prokind() == ProKind::Aggregate {
            let AggregateSupport { transition, finalize, .. } = AggregateSupport::get(function);
            return std::iter::once(transition).chain(finalize).for_each(|support| self.function(support, is_stable));
        }
        expressions::default_arguments(function).into_iter().for_each(|tree| self.tree(tree, is_stable));
        let volatility = Volatility::of(function);
        self.found.may_write |= volatility == Volatility::Volatile;
        let is_stable = is_stable && volatility == Volatility::Stable;
        if volatility == Volatility::Immutable || function_language::is_compiled(function) {
            return;
        }
        match expressions::standard_body(function) {
            Some(tree) => self.tree(tree, is_stable),
            None => self.source(&expressions::function_source(function), is_stable),
        }
    }

    fn source(&mut self, text: &str, is_stable: bool) {
        let mentions = source::scan(text);
        self.found.read_settings.add(&mentions.read_settings);
        self.found.changed_settings.add(&mentions.changed_settings);
        self.found.reads_any_table |= is_stable && mentions.words.contains("execute");
        let names = |words: &BTreeSet<String>| Vec::from_iter(words.iter().flat_map(|word| CString::new(&**word)));
        if is_stable && ["from", "table"].iter().any(|keyword| mentions.words.contains(*keyword)) {
            for relation in names(&mentions.words).iter().flat_map(|name| lookup::relations_named(name)) {
                self.relation(relation, is_stable);
            }
        }
        for function in names(&mentions.calls).iter().flat_map(|name| lookup::functions_named(name)) {
            self.function(function, is_stable);
        }
    }

    fn tree(&mut self, tree: NodeRef, is_stable: bool) {
        tree.walk(|node| {
            if let Some(call) = Effects::of_setting_call(node) {
                self.found.read_settings.add(&call.read_settings);
                self.found.changed_settings.add(&call.changed_settings);
            }
            user_functions(node).for_each(|function| self.function(function, is_stable));
            let entries = node.as_query().into_iter().flat_map(|query| query.entries());
            entries.filter_map(|entry| entry.relation()).for_each(|relation| self.relation(relation, is_stable));
        });
    }

    fn relation(&mut self, relation: Oid, is_stable: bool) {
        if !catalog::is_user_defined(relation) || !self.relations.insert((relation, is_stable)) {
            return;
        }
        self.found.tables.extend(is_stable.then_some(relation));
        match (Distribution::of(relation), relations::view_query(relation)) {
            (Some(Distribution::Hash { group, .. }), _) => self.found.groups.extend(is_stable.then_some(group)),
            (None, Some(query)) => self.tree(query.node(), is_stable),
            _ => self.found.reads_here |= is_stable,
        }
    }
}
