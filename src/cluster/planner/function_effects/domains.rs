//! The code that runs when a value gets its type: the constraints of the domains within that type.

use super::{Effects, may_have_effects, observation};
use crate::pg::catalog::{self, TypeKind, implicit_code, name_changes};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, View};
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::CatalogCache;
use std::rc::Rc;

#[derive(Default)]
pub(super) struct DomainCode {
    /// Those that may have effects.
    pub functions: Vec<Oid>,
    /// The calls of `current_setting` and `set_config`.
    pub setting_calls: Vec<Rc<Effects>>,
    pub observes_changes: bool,
}

thread_local! {
    static CACHE: CatalogCache<Rc<DomainCode>> = const { CatalogCache::for_functions() };
}

/// A function checks the domains in its result, as `json_populate_record` does.
pub(super) fn checked_type(node: NodeRef) -> Option<Oid> {
    matches!(node.view(), View::CoerceToDomain(_) | View::CoerceViaIO(_) | View::FuncExpr(_))
        .then(|| node.result_type())
}

impl DomainCode {
    /// `None` for a built-in type.
    pub fn within(kind: Oid) -> Option<Rc<Self>> {
        let collect = || {
            let mut code = Self::default();
            code.add(kind, &mut Vec::new());
            Rc::new(code)
        };
        catalog::is_user_defined(kind).then(|| CatalogCache::get(&CACHE, kind, collect))
    }

    pub fn checked_by(node: NodeRef) -> Option<Rc<Self>> {
        Self::within(checked_type(node)?)
    }

    fn add(&mut self, kind: Oid, visited: &mut Vec<Oid>) {
        if !catalog::is_user_defined(kind) || visited.contains(&kind) {
            return;
        }
        stack::check_depth();
        visited.push(kind);
        let mut parts = implicit_code::type_parts(kind);
        if TypeKind::of(kind) == TypeKind::Domain {
            name_changes::watch_type(kind);
            for constraint in implicit_code::domain_constraints(kind) {
                constraint.walk(|node| {
                    self.functions.extend(node.functions().into_iter().filter(|function| may_have_effects(*function)));
                    self.setting_calls.extend(Effects::of_setting_call(node).map(Rc::new));
                    self.observes_changes |= observation::by_calls(node);
                    parts.extend(checked_type(node));
                });
            }
        }
        parts.into_iter().for_each(|part| self.add(part, visited));
    }
}
