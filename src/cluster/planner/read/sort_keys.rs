//! The pathkeys that nodes can sort by, in the same order as the coordinator.

use super::predicate_pushdown::Deparser;
use crate::cluster::executor::remote_query::MergeKey;
use crate::cluster::planner::shippable;
use crate::pg::catalog::{self, BuiltinType, Catalog, Volatility, types};
use crate::pg::node::{NodeRef, PlannerRel, Ref, child, field, items, relids};
use crate::pg::pg_sys::{self, Oid, OpExpr, PathKey};
use crate::pg::{OidExt, compat, server};
use std::ffi::CStr;

#[derive(Clone, Copy)]
pub struct Key {
    pub pathkey: Ref<PathKey>,
    pub value: NodeRef,
    operator: Oid,
    collation: Oid,
}

impl Key {
    pub fn of(pathkey: Ref<PathKey>, rel: PlannerRel, deparser: &Deparser) -> Option<Self> {
        let class = field!(pathkey.pk_eclass).filter(|class| !class.ec_has_volatile)?;
        let collation = class.ec_collation;
        let objects = [Catalog::OperatorFamily.object(pathkey.pk_opfamily), Catalog::Collation.object(collation)];
        if !objects.into_iter().all(shippable::is_on_all_nodes) {
            return None;
        }
        let members = items!(class.ec_members, EquivalenceMember).filter(|member| !member.em_is_child);
        // On 16 and later, a column that an outer join above may set to null has that join among its relids.
        let members = members.filter(|member| relids!(member.em_relids).is_subset(relids!(rel.relids)));
        // COLLATE has become a relabeling.
        let mut values =
            members.filter_map(|member| child!(member.em_expr)).flat_map(|value| [value.without_relabeling(), value]);
        values.find_map(|value| {
            let kind = value.result_type();
            let operator = default_operator(kind, pathkey)?;
            let is_portable = value.has_columns()
                && deparser.is_shippable(value)
                && !deparser.varies_per_outer_row(value)
                && ignores_settings(value)
                && shippable::is_transferable(kind)
                && !shippable::contains_oid_alias(kind)
                && collation.is_invalid() == catalog::type_collation(kind).is_invalid();
            is_portable.then_some(Self { pathkey, value, operator, collation })
        })
    }

    pub fn is_column(&self) -> bool {
        self.value.as_var().is_some()
    }

    /// Whether it may be an operator for which an extension has an approximate index.
    pub fn is_distance(&self) -> bool {
        self.value
            .cast::<OpExpr>()
            .is_some_and(|call| !catalog::is_builtin(call.opno) && BuiltinType::is_float(call.opresulttype))
    }

    pub fn deparse(&self, deparser: &mut Deparser) -> Option<String> {
        let text = deparser.deparse(self.value)?;
        if self.collation == self.value.collation() {
            return Some(text);
        }
        Some(server::with_system_names(|| {
            // SAFETY: a catalog lookup that returns a terminated name or raises an error.
            let name = unsafe { CStr::from_ptr(pg_sys::generate_collation_name(self.collation)) };
            format!("({text}) COLLATE {}", name.to_string_lossy())
        }))
    }

    /// What follows the key in ORDER BY.
    pub fn direction(&self) -> String {
        let direction = if compat::is_descending(&self.pathkey) { "DESC" } else { "ASC" };
        format!("{direction} NULLS {}", if self.pathkey.pk_nulls_first { "FIRST" } else { "LAST" })
    }

    pub fn at_output(&self, output: usize) -> MergeKey {
        let Self { operator, collation, value, pathkey } = *self;
        MergeKey { output, kind: value.result_type(), operator, collation, nulls_first: pathkey.pk_nulls_first }
    }
}

/// The operator that ASC or DESC stands for, if that gives the pathkey's order.
fn default_operator(kind: Oid, pathkey: Ref<PathKey>) -> Option<Oid> {
    let (less, greater) = types::ordering_operators(kind);
    let operator = if compat::is_descending(&pathkey) { greater } else { less };
    operator.valid().filter(|_| types::btree_family(kind) == pathkey.pk_opfamily)
}

/// Whether all functions of columns are immutable. A setting such as the time zone can change between two fetches from a cursor.
pub fn ignores_settings(expression: NodeRef) -> bool {
    let is_mutable = |function| Volatility::of(function) != Volatility::Immutable;
    !expression.contains(&mut |node| node.functions().into_iter().any(is_mutable) && node.has_columns())
}
