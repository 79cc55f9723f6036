//! Finds the keys by which a subquery is joined, and removes its references to the outer query.
//!
//! In general, the subquery is joined with its domain, whose columns replace the outer ones and become the keys. If it is
//! correlated only by equalities, their inner sides are substituted for the domain.

use super::Form;
use super::domain::Extent;
use super::level::Level;
use super::safety::{cannot_fail, has_identity};
use super::site::Site;
use super::trees::{
    add_conditions, add_key, add_source, all_conditions, columns, columns_of_level, conditions, hoist_conditions,
    is_total, outer_columns,
};
use super::worst_case::Pairing;
use crate::pg::OidExt;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::catalog::{self, BuiltinType, TypeKind, operators, types};
use crate::pg::node::construct::{self, all_of, from, table_ref};
use crate::pg::node::{
    JoinKind, Nil, NodeList, NodeRef, Ref, SubLinkKind, View, child, children, comparison, field, make, nodes, set,
};
use crate::pg::pg_sys::{self, FromExpr, NodeTag, Oid, Query, Var};

/// An equality between an expression of the subquery and one of the outer query.
pub struct Key {
    pub inner: NodeRef,
    /// As the outer query refers to it.
    outer: NodeRef,
    operator: Oid,
    collation: Oid,
    is_inner_first: bool,
    /// Whether NULL matches NULL.
    pub is_null_safe: bool,
}

impl Key {
    /// Recognizes a condition of the subquery whose operator is also the one that GROUP BY would use.
    fn from_condition(condition: NodeRef) -> Option<Self> {
        let clause = condition.as_op().filter(|_| !condition.has_sublinks())?;
        let [left, right] = clause.operands()?;
        let is_of_level =
            |node: NodeRef, level| node.has_columns_of_level(level) && !node.has_columns_of_level(1 - level);
        let (inner, outer) = [(left, right), (right, left)]
            .into_iter()
            .find(|&(inner, outer)| is_of_level(inner, 0) && is_of_level(outer, 1))?;
        let key_type = inner.result_type();
        let is_equality = is_default_equality(clause.opno, key_type)
            && equal_by_bytes(clause.inputcollid, key_type)
            && equal_by_bytes(inner.collation(), key_type);
        if !is_equality || !cannot_fail(inner) || !cannot_fail(outer) {
            return None;
        }
        let outer = outer.copy();
        outer.shift_levels(-1, 1);
        let (operator, collation) = (clause.opno, clause.inputcollid);
        Some(Self { inner, outer, operator, collation, is_inner_first: inner.is(left), is_null_safe: false })
    }

    /// The join condition, given the column that has the inner side.
    pub fn condition(&self, column: NodeRef) -> NodeRef {
        self.compare(column, self.outer.copy())
    }

    fn compare(&self, inner: NodeRef, outer: NodeRef) -> NodeRef {
        let [left, right] = if self.is_inner_first { [inner, outer] } else { [outer, inner] };
        let (left_type, right_type) = operators::input_types(self.operator);
        let clause = comparison(self.operator, self.collation, [operand(left, left_type), operand(right, right_type)]);
        match clause.as_op().filter(|_| self.is_null_safe) {
            Some(test) => {
                set!(test, xpr.type_ = NodeTag::T_DistinctExpr);
                construct::not(clause)
            }
            None => clause,
        }
    }
}

/// Relabels a domain, or a type such as `varchar` that has no operators of its own.
fn operand(value: NodeRef, declared: Oid) -> NodeRef {
    let wanted =
        if TypeKind::of(declared) == TypeKind::Pseudo { catalog::base_type(value.result_type()) } else { declared };
    if wanted == value.result_type() { value } else { construct::relabel(value, wanted, -1, value.collation()) }
}

/// The text of a value, which distinguishes it from equal ones.
fn image(value: NodeRef) -> NodeRef {
    make!(
        CoerceViaIO,
        arg = value.copy(),
        resulttype = BuiltinType::Text.oid(),
        resultcollid = pg_sys::C_COLLATION_OID,
        coerceformat = pg_sys::CoercionForm::COERCE_EXPLICIT_CAST,
        location = -1
    )
    .node()
}

/// Of a part of a subquery.
pub fn is_correlated(node: NodeRef) -> bool {
    node.has_columns_of_level(1)
}

/// Whether a condition is never true if one of its columns is NULL. `NULL <> ALL (empty array)` is true.
fn is_strict(condition: NodeRef) -> bool {
    !condition.is_nonstrict() && !condition.contains(&mut |node| matches!(node.view(), View::ScalarArrayOpExpr(_)))
}

impl Level<'_> {
    /// Makes a copy of a subquery independent of this level.
    pub fn find_keys(&mut self, query: Ref<Query>, site: &Site) -> Option<Vec<Key>> {
        let tree = field!(query.jointree).filter(|tree| !tree.fromlist.is_null())?;
        hoist_conditions(tree, &is_correlated);
        if !self.can_precompute(query) {
            return self.find_exact_keys(query, tree, site, is_total(query) && !site.may_stop_early);
        }
        let Some(keys) = substitute(query, tree) else { return self.join_domain(query, site, false) };
        if self.statement.form == Form::Restricted && self.restrict(query, site, &keys, Extent::NonNull).is_some() {
            self.statement.is_restricted = true;
        }
        Some(keys)
    }

    /// Adds the semi join `(inner sides) IN (domain)`, if that can remove anything.
    pub fn restrict(&mut self, query: Ref<Query>, site: &Site, keys: &[Key], extent: Extent) -> Option<()> {
        let values: Vec<_> = keys.iter().map(|key| key.outer).collect();
        if values.is_empty() {
            return None;
        }
        let domain = self.domain(site, &values, extent)?;
        if extent != Extent::Exact && child!(domain.jointree).is_none_or(|tree| all_conditions(tree).is_empty()) {
            return None;
        }
        let tests = keys.iter().zip(1..).map(|(key, number): (_, i32)| {
            let output = make!(
                Param,
                paramkind = pg_sys::ParamKind::PARAM_SUBLINK,
                paramid = number,
                paramtype = key.outer.result_type(),
                paramtypmod = key.outer.typmod(),
                paramcollid = key.outer.collation(),
                location = -1
            );
            key.compare(key.inner.copy(), output.node())
        });
        let link = make!(
            SubLink,
            subLinkType = SubLinkKind::Any,
            testexpr = construct::and(tests),
            operName = [construct::string(c"=")],
            subselect = domain.node(),
            location = -1
        );
        add_conditions(field!(query.jointree)?, [link.node()]);
        set!(query, hasSubLinks = true);
        Some(())
    }

    /// The distinct values of a subquery's outer columns, and a key for each of its outputs. NULL is omitted for `strict` columns.
    pub fn distinct_domain(
        &mut self,
        query: Ref<Query>,
        site: &Site,
        strict: &[NodeRef],
        is_exact: bool,
    ) -> Option<(Ref<Query>, Vec<Key>)> {
        let mut values = Vec::new();
        for column in outer_columns(query) {
            if column.varattno <= 0 || types::is_row(column.vartype) {
                return None;
            }
            as_outer(column).intern(&mut values);
        }
        if values.is_empty() || child!(query.cteList).is_some_and(is_correlated) {
            return None;
        }
        let is_strict = |value: NodeRef| strict.iter().any(|column| column.equals(value));
        let superset = if values.iter().all(|value| is_strict(*value)) { Extent::NonNull } else { Extent::All };
        let domain = self.domain(site, &values, if is_exact { Extent::Exact } else { superset })?;
        let outputs: Vec<_> = domain.outputs().map(Ref::value).collect();
        set!(domain, targetList = Nil);
        let mut keys = Vec::new();
        for (output, value) in outputs.into_iter().zip(values) {
            let images = (!has_identity(value)).then(|| (image(output), image(value)));
            for (inner, outer) in [(output, value)].into_iter().chain(images) {
                let clause = add_key(domain, inner).filter(|_| !inner.is_volatile())?;
                set!(domain, groupClause = nodes!(domain.groupClause).append(clause));
                let operator = clause.cast::<pg_sys::SortGroupClause>()?.eqop.valid()?;
                let (collation, is_null_safe) = (outer.collation(), !is_strict(value));
                keys.push(Key { inner, outer, operator, collation, is_inner_first: true, is_null_safe });
            }
        }
        Some((domain, keys))
    }

    /// Joins a subquery with its domain, and redirects its outer references at all depths to that.
    pub fn join_domain(&mut self, query: Ref<Query>, site: &Site, is_exact: bool) -> Option<Vec<Key>> {
        let tree = field!(query.jointree)?;
        let has_equality = conditions(tree.node()).into_iter().any(|it| Key::from_condition(it).is_some());
        let is_exact = match site.bounds.pairing {
            Pairing::Forbidden => return None,
            Pairing::Equality if !has_equality => return None,
            Pairing::EqualityOrExactDomain if !has_equality => true,
            _ => is_exact,
        };
        // If a strict condition has a column, then NULL selects no rows.
        let strict_conditions = conditions(tree.node()).into_iter().filter(|condition| is_strict(*condition));
        let strict: Vec<_> = strict_conditions.flat_map(|it| columns_of_level(it, 1)).map(as_outer).collect();
        let (domain, mut keys) = self.distinct_domain(query, site, &strict, is_exact)?;
        for entry in query.entries() {
            // For a query, the levels are counted from its own.
            let is_lateral = child!(entry.subquery).is_some_and(|subquery| subquery.has_columns_of_level(2))
                || child!(entry.functions).or(child!(entry.values_lists)).is_some_and(is_correlated);
            set!(entry, lateral = entry.lateral || is_lateral);
        }
        let references = outer_columns(query);
        let index = add_source(query, domain, c"domain");
        add_to_from(tree, table_ref(index))?;
        for column in references {
            redirect(column, &keys, index, 1)?;
        }
        for (key, column) in keys.iter_mut().zip(columns(domain, index)) {
            key.inner = column;
        }
        Some(keys)
    }
}

/// A reference to an outer column, as its own query would write it.
fn as_outer(column: Ref<Var>) -> NodeRef {
    let copy = column.copy();
    set!(copy, varlevelsup = 0_u32);
    copy.node()
}

/// Makes a reference to an outer column one to the domain, which is entry `index` of a query so many levels below the outer one.
pub fn redirect(column: Ref<Var>, keys: &[Key], index: i32, levels: u32) -> Option<()> {
    let at = keys.iter().position(|key| key.outer.equals(as_outer(column)))?;
    let redirected = construct::var(index, at as i16 + 1, column.vartype, column.vartypmod, column.varcollid);
    set!(redirected, varlevelsup = column.varlevelsup - levels);
    column.assign(redirected);
    Some(())
}

/// Takes the equalities with the outer query out of WHERE, if there is no other correlation.
pub fn substitute(query: Ref<Query>, tree: Ref<FromExpr>) -> Option<Vec<Key>> {
    let original = child!(tree.quals);
    let (mut keys, mut local) = (Vec::new(), Vec::new());
    for condition in conditions(tree.node()) {
        match Key::from_condition(condition) {
            Some(key) => keys.push(key),
            None => local.push(condition),
        }
    }
    set!(tree, quals = all_of(local));
    if outer_columns(query).is_empty() {
        return Some(keys);
    }
    set!(tree, quals = original);
    None
}

/// Adds the domain to FROM, where all correlated join conditions can refer to it and no outer join can null it.
fn add_to_from(tree: Ref<FromExpr>, domain: NodeRef) -> Option<()> {
    let items = children!(tree.fromlist);
    let correlated: Vec<_> = items.iter().filter(|item| is_correlated(**item)).collect();
    let mut join = match correlated[..] {
        [] => {
            set!(tree, fromlist = NodeList::of([domain].into_iter().chain(items)));
            return Some(());
        }
        [only] if only.is(items[0]) => only.as_join()?,
        _ => return None,
    };
    loop {
        if !matches!(join.kind(), JoinKind::Inner | JoinKind::Left) || is_correlated(child!(join.rarg)?) {
            return None;
        }
        let left = child!(join.larg)?;
        match left.as_join() {
            Some(lower) => join = lower,
            None if is_correlated(left) => return None,
            None => {
                set!(join, larg = from([domain, left], []).node());
                return Some(());
            }
        }
    }
}
