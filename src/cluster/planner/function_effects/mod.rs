//! What a function does: the tables, settings and session state that it may use, directly or through other code.
//!
//! PostgreSQL records no dependencies for a body that is a string, so its parser finds the names in it. Whatever cannot be resolved,
//! such as dynamic SQL or another language, may read and change anything.
//!
//! - [`body`], [`plpgsql`]: the names in a function's source. [`compiled`], [`builtin`]: functions without one.
//! - [`search`]: follows the names, and the triggers, policies, domains and casts that belong to their objects.
//! - [`domains`]: what a cast may run. [`cache`]: when results are outdated.
//! - [`settings`], [`session_use`], [`observation`]: three kinds of effects.

mod body;
mod builtin;
mod cache;
mod compiled;
mod domains;
pub(in crate::cluster) mod observation;
mod plpgsql;
mod search;
mod session_use;
mod settings;

pub use body::{Body, may_have_name};
pub use builtin::{Dependence, may_fail};
pub use session_use::SessionUse;
pub use settings::Settings;

use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::{self, Function, expressions};
use crate::pg::node::{NodeRef, nodes};
use crate::pg::pg_sys::{self, Oid};
use domains::DomainCode;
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
    /// It calls `currval` or `lastval`.
    pub reads_drawn_values: bool,
    /// The other user functions that it may call.
    pub callees: Vec<Oid>,
    /// The relations whose definitions were analyzed. A plan that relies on these effects depends on them.
    pub relations: Vec<Oid>,
    pub read_settings: Settings,
    pub changed_settings: Settings,
    pub session: SessionUse,
}

impl Effects {
    pub fn of(function: Oid) -> Rc<Self> {
        cache::get(function, || search::effects_of(function))
    }

    /// Those of a call of `current_setting` or `set_config`, also by an operator.
    pub fn of_setting_call(node: NodeRef) -> Option<Self> {
        let (function, _) = node.called_function()?;
        let name = || node.as_func()?.positional_arguments().first().copied();
        let named = || Settings::named(name().as_ref().and_then(NodeRef::constant_bytes));
        match function.to_u32() {
            pg_sys::F_CURRENT_SETTING_TEXT | pg_sys::F_CURRENT_SETTING_TEXT_BOOL => {
                Some(Self { read_settings: named(), ..Self::default() })
            }
            pg_sys::F_SET_CONFIG => Some(Self { changed_settings: named(), ..Self::default() }),
            _ => None,
        }
    }

    /// Those of the functions that one node calls.
    pub fn of_node(node: NodeRef) -> impl Iterator<Item = Rc<Self>> {
        let mut setting_calls = DomainCode::checked_by(node).map_or_else(Vec::new, |code| code.setting_calls.clone());
        setting_calls.extend(Self::of_setting_call(node).map(Rc::new));
        functions_with_effects(node).into_iter().map(Self::of).chain(setting_calls)
    }
}

fn may_have_effects(function: Oid) -> bool {
    catalog::is_user_defined(function) || compiled::runs_queries(function)
}

/// The functions that one node may call, also through the constraints of domains, without the built-in ones that run no query.
pub fn functions_with_effects(node: NodeRef) -> Vec<Oid> {
    let mut found = node.functions();
    found.retain(|function| may_have_effects(*function));
    if let Some(code) = DomainCode::checked_by(node) {
        found.extend(&code.functions);
    }
    found
}

/// Whether a node checks a domain whose constraints may change a setting. PostgreSQL does not count such a cast as volatile.
pub fn domain_changes_settings(node: NodeRef) -> bool {
    let Some(code) = DomainCode::checked_by(node) else { return false };
    let functions = code.functions.iter().copied().map(Effects::of);
    functions.chain(code.setting_calls.iter().cloned()).any(|effects| !effects.changed_settings.0.is_empty())
}

/// The functions that decide how an aggregate behaves. Every aggregate is itself declared immutable.
pub fn aggregate_steps(aggregate: Oid) -> impl Iterator<Item = Oid> {
    let AggregateSupport { transition, finalize, .. } = AggregateSupport::get(aggregate);
    std::iter::once(transition).chain(finalize)
}

/// The defaults of a call that omits arguments. Only planning adds them to the call, and they need not have its volatility.
pub fn default_arguments(node: NodeRef) -> Option<NodeRef> {
    let call = node.as_func().filter(|call| !catalog::is_builtin(call.funcid))?;
    if nodes!(call.args).len() >= Function::get(call.funcid).arguments.len() {
        return None;
    }
    expressions::default_arguments(call.funcid)
}
