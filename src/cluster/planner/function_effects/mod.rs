//! What a function does: the tables, settings and session state that it may use, directly or through other code.
//!
//! PostgreSQL records no dependencies for a body that is a string, so its parser finds the names in it. Whatever cannot be resolved,
//! such as dynamic SQL or another language, may read and change anything.
//!
//! - [`body`], [`plpgsql`]: the names in a function's source. [`compiled`]: functions without one.
//! - [`search`]: follows the names, and the triggers, policies, domains and casts that belong to their objects.
//! - [`settings`], [`session_use`]: two kinds of effects.

mod body;
mod compiled;
mod plpgsql;
mod search;
mod session_use;
mod settings;

pub use body::Body;
pub use compiled::observes_changes;
pub use session_use::SessionUse;
pub use settings::Settings;

use crate::pg::catalog::{self, TypeKind, implicit_code};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, View};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::session_state::CatalogCache;
use std::collections::BTreeSet;
use std::ffi::CStr;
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
    /// It has unknown code that runs with that snapshot.
    pub reads_any_table: bool,
    /// It calls a function of this extension, whose queries are not listed.
    pub calls_orochi: bool,
    pub may_write: bool,
    /// The other user functions that it may call.
    pub callees: Vec<Oid>,
    pub read_settings: Settings,
    pub changed_settings: Settings,
    pub session: SessionUse,
}

thread_local! {
    static CACHE: CatalogCache<Rc<Effects>> = const { CatalogCache::for_functions() };
    static DOMAIN_FUNCTIONS: CatalogCache<Rc<Vec<Oid>>> = const { CatalogCache::for_functions() };
}

impl Effects {
    pub fn of(function: Oid) -> Rc<Self> {
        CatalogCache::get(&CACHE, function, || Rc::new(search::effects_of(function)))
    }

    /// Those of a call of `current_setting` or `set_config`.
    pub fn of_setting_call(node: NodeRef) -> Option<Self> {
        let call = node.as_func()?;
        let named = || Settings::named(call.positional_arguments().first().and_then(NodeRef::constant_bytes));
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
        functions_with_effects(node).into_iter().map(Self::of).chain(Self::of_setting_call(node).map(Rc::new))
    }
}

fn may_have_effects(function: Oid) -> bool {
    catalog::is_user_defined(function) || compiled::runs_queries(function)
}

/// The functions that one node may call, also through the constraints of domains, without the built-in ones that run no query.
pub fn functions_with_effects(node: NodeRef) -> Vec<Oid> {
    let mut found = node.functions();
    found.retain(|function| may_have_effects(*function));
    // A function checks the domains in its result, as `json_populate_record` does.
    if matches!(node.view(), View::CoerceToDomain(_) | View::CoerceViaIO(_) | View::FuncExpr(_))
        && catalog::is_user_defined(node.result_type())
    {
        found.extend(domain_functions(node.result_type()).iter());
    }
    found
}

/// Those that the constraints of the domains within a type call.
fn domain_functions(kind: Oid) -> Rc<Vec<Oid>> {
    CatalogCache::get(&DOMAIN_FUNCTIONS, kind, || {
        let mut found = Vec::new();
        add_domain_functions(kind, &mut Vec::new(), &mut found);
        Rc::new(found)
    })
}

fn add_domain_functions(kind: Oid, visited: &mut Vec<Oid>, found: &mut Vec<Oid>) {
    if !catalog::is_user_defined(kind) || visited.contains(&kind) {
        return;
    }
    stack::check_depth();
    visited.push(kind);
    let mut parts = implicit_code::type_parts(kind);
    if TypeKind::of(kind) == TypeKind::Domain {
        for constraint in implicit_code::domain_constraints(kind) {
            constraint.walk(|node| {
                found.extend(node.functions().into_iter().filter(|function| may_have_effects(*function)));
                if let View::CoerceToDomain(cast) = node.view() {
                    parts.push(cast.resulttype);
                }
            });
        }
    }
    parts.into_iter().for_each(|part| add_domain_functions(part, visited, found));
}
