//! Expresses scalar subqueries and ARRAY as aggregates over their rows.

use super::safety::cannot_fail;
use super::trees::{DECORRELATED, add_conditions, add_output, add_source, limits};
use crate::pg::OidExt;
use crate::pg::catalog::{self, BuiltinType, types};
use crate::pg::node::build::{self, aggregate, coalesce, count, find_function};
use crate::pg::node::construct::{self, from, select, table_ref};
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, case_when, copy_with, field, items, make, nodes, set};
use crate::pg::pg_sys::{self, Oid, Query, TargetEntry};
use crate::pg::server::authentication::may_execute;
use pgrx::prelude::{PgSqlErrorCode, ereport, pg_extern};
use std::ffi::CStr;

/// Raises PostgreSQL's error for a scalar subquery with several rows, and otherwise returns whether it has one.
/// It is STABLE so that it is not sent to other nodes, which may have an older version.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.has_single_row(row_count bigint) RETURNS boolean
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn has_single_row(row_count: i64) -> bool {
    if row_count > 1 {
        ereport!(
            ERROR,
            PgSqlErrorCode::ERRCODE_CARDINALITY_VIOLATION,
            "more than one row returned by a subquery used as an expression"
        );
    }
    row_count == 1
}

/// Whether an expression calls [`has_single_row`].
pub fn has_row_check(node: NodeRef) -> bool {
    let is_check = |function| build::orochi_function_name(function).is_some_and(|name| name == "has_single_row");
    node.contains_in_level(&mut |part| part.as_func().is_some_and(|call| is_check(call.funcid)))
}

/// A query with only FROM and WHERE that has the rows of a subquery.
pub struct Rows {
    query: Ref<Query>,
    /// The subquery's outputs and sort keys, as expressions of `query`.
    targets: Vec<Ref<TargetEntry>>,
    order: NodeList,
}

impl Rows {
    pub fn of(subquery: Ref<Query>) -> Self {
        let inner = subquery.copy();
        let order = nodes!(inner.sortClause).copy();
        let is_plain = !(inner.is_grouped() || inner.hasWindowFuncs || inner.hasTargetSRFs || inner.has_limit())
            && inner.distinctClause.is_null()
            && inner.setOperations.is_null();
        if is_plain {
            let targets = items!(inner.targetList, TargetEntry).collect();
            set!(inner, targetList = Nil, sortClause = Nil);
            return Self { query: inner, targets, order };
        }
        let as_column = |target: Ref<TargetEntry>| copy_with!(target, expr = target.value().as_column(1, target.resno));
        let targets = items!(inner.targetList, TargetEntry).map(as_column).collect();
        let query = select(from([table_ref(1)], []));
        inner.node().shift_levels(1, 1);
        add_source(query, inner, DECORRELATED);
        Self { query, targets, order }
    }

    /// For a search, to which duplicates make no difference.
    pub fn with_duplicates(subquery: Ref<Query>) -> Self {
        if subquery.hasDistinctOn || subquery.has_limit() {
            return Self::of(subquery);
        }
        Self::of(copy_with!(subquery, distinctClause = Nil))
    }

    /// Rows that exist if and only if the subquery has any.
    pub fn for_exists(subquery: Ref<Query>) -> Self {
        match limits(subquery) {
            Some((0, 1..)) => Self::with_duplicates(copy_with!(subquery, limitCount = Nil, limitOffset = Nil)),
            _ => Self::with_duplicates(subquery),
        }
    }

    /// A copy of the output with this number, counted from 1.
    pub fn output(&self, number: i32) -> Option<NodeRef> {
        self.targets.iter().find(|target| i32::from(target.resno) == number).map(|target| target.value().copy())
    }

    /// `SELECT FROM rows WHERE conditions`.
    pub fn filtered(&self, conditions: impl IntoIterator<Item = NodeRef>) -> Option<Ref<Query>> {
        let query = self.query.copy();
        add_conditions(field!(query.jointree)?, conditions);
        Some(query)
    }

    /// `SELECT value FROM rows`, for an expression of aggregates.
    pub fn total(self, value: NodeRef) -> Ref<Query> {
        add_output(self.query, value);
        set!(self.query, hasAggs = true);
        self.query
    }

    /// The value of the only row, NULL for no rows, and an error for several.
    pub fn single_value(self) -> Option<Ref<Query>> {
        let check = callable(c"orochi_internal", c"has_single_row", &[BuiltinType::Int8.oid()])?;
        let output = self.output(1)?;
        let is_local = cannot_fail(output) && !output.has_columns_of_level(1);
        let value = if is_local || output.has_sublinks() { any_value(output)? } else { with_any_values(output)? };
        let has_row = build::call(check, BuiltinType::Bool.oid(), &[count(None)]);
        Some(self.total(case_when(has_row, Some(value), output.as_null())))
    }

    /// The values of all rows as an array.
    pub fn array(self) -> Option<Ref<Query>> {
        let element = self.output(1)?;
        let element_type = element.result_type();
        // Arrays of arrays must have matching dimensions.
        if types::base_element(element_type).is_valid() || types::is_row(element_type) {
            return None;
        }
        let array_type = types::array_of(element_type).valid()?;
        let call = aggregate(pg_sys::F_ARRAY_AGG_ANYNONARRAY.into(), array_type, &[element]);
        set!(call, args = self.targets.clone(), aggorder = self.order);
        let empty = make!(
            ArrayExpr,
            array_typeid = array_type,
            array_collid = element.collation(),
            element_typeid = element_type,
            location = -1
        );
        Some(self.total(coalesce([call.node(), empty.node()])))
    }
}

/// One of Orochi's functions, unless the extension has not been updated or the current user must not call it.
fn callable(schema: &CStr, name: &CStr, arguments: &[Oid]) -> Option<Oid> {
    find_function(schema, name, arguments).filter(|function| may_execute(*function))
}

/// `min` or `max` of a value, if its type has them.
pub fn extreme(name: &CStr, value: NodeRef) -> Option<Ref<pg_sys::Aggref>> {
    let value_type = value.result_type();
    let function = find_function(c"pg_catalog", name, &[value_type]).filter(|it| catalog::is_builtin(*it))?;
    (!types::is_row(value_type)).then(|| aggregate(function, value_type, &[value]))
}

/// An aggregate that returns its argument if there is one row.
fn any_value(value: NodeRef) -> Option<NodeRef> {
    let (value_type, collation) = (value.result_type(), value.collation());
    let call = if BuiltinType::Varchar.is(value_type) {
        extreme(c"min", construct::relabel(value, BuiltinType::Text.oid(), -1, collation))
    } else {
        extreme(c"min", value)
    };
    let call = call.or_else(|| {
        let first = callable(c"orochi", c"first", &[BuiltinType::AnyElement.oid(), BuiltinType::Any.oid()])?;
        Some(aggregate(first, value_type, &[value, construct::integer(0)]))
    })?;
    // Strings without a collation cannot be compared.
    if types::is_collatable(value_type) {
        set!(call, inputcollid = pg_sys::C_COLLATION_OID);
    }
    Some(construct::relabel(call.node(), value_type, value.typmod(), collation))
}

/// Aggregates only the columns of an expression, so that it is not evaluated for other keys.
fn with_any_values(node: NodeRef) -> Option<NodeRef> {
    if node.as_var().is_some_and(|column| column.varlevelsup == 0) {
        return any_value(node);
    }
    let mut is_complete = true;
    let copy = node.map_children(&mut |child| {
        with_any_values(child).unwrap_or_else(|| {
            is_complete = false;
            child
        })
    });
    is_complete.then_some(copy)
}
