//! Scan quals that can be evaluated against zone maps.

use super::field_zones::TypedField;
use super::zone_filter::Condition;
use crate::columnar::stripe::columns;
use crate::execution::speculation;
use crate::pg::OidExt;
use crate::pg::catalog::collation::{equal_by_bytes, sorted_by_bytes};
use crate::pg::catalog::types::{self, TypeLayout};
use crate::pg::catalog::{self, BuiltinType, operators};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CompiledExpr, Descriptor, EvalContext, ExecNode, values};
use crate::pg::node::build::Strategy;
use crate::pg::node::{NodeList, NodeRef, Ref, View, child, nodes};
use crate::pg::pg_sys::{Datum, NullTest, Oid, OpExpr, ScalarArrayOpExpr};
use crate::pg::types::array::FlatArray;
use orochi_encoding::{ColumnType, Order, Physical, Test, Zone, equality_hash, order_keys};
use std::rc::Rc;
use std::result::Result;

/// The longest array whose elements are checked against Bloom filters.
const MAX_HASHES: usize = 64;

/// A clause `column op value`, whose value is known when the scan starts.
pub struct Predicate {
    /// The clause, for EXPLAIN.
    pub clause: NodeRef,
    column: usize,
    field: Option<Rc<TypedField>>,
    order: Order,
    kind: Kind,
}

enum Kind {
    /// A test without an operand.
    Fixed(Test),
    /// A comparison by a btree strategy.
    Compare(Strategy, Operand),
    /// A comparison of a date with a timestamp.
    CompareDay(Strategy, Operand),
    /// Equality with some element of an array.
    AnyOf(Operand),
}

/// The side of a comparison that is not the column.
struct Operand {
    expression: NodeRef,
    value: CompiledExpr,
    /// Type of the value, or of the array's elements.
    type_oid: Oid,
}

/// A column of the scanned relation.
pub struct Column {
    /// Its number, from 0.
    pub index: usize,
    /// The type as which it is compared.
    type_oid: Oid,
    /// The order of its zone maps.
    pub order: Order,
    /// Set if only a field of its documents is meant.
    pub field: Option<Rc<TypedField>>,
}

impl From<TypedField> for Column {
    fn from(typed: TypedField) -> Self {
        let type_oid = typed.r#type.oid();
        Self { index: typed.field.column, type_oid, order: columns::order(type_oid), field: Some(Rc::new(typed)) }
    }
}

/// Finds what it can among the clauses.
pub struct Finder<'r> {
    /// Range table index of the scanned relation.
    pub relation: i32,
    /// Its row descriptor.
    pub desc: Descriptor<'r>,
    /// The node, which evaluates the values. Null while a query is planned: then only values that are constants are known.
    pub parent: Option<ExecNode>,
}

impl Finder<'_> {
    /// The clauses that zone maps can decide. Each row for which all clauses are true passes all of them.
    pub fn find(&self, clauses: NodeList) -> Vec<Predicate> {
        clauses.iter().filter_map(|clause| self.predicate(clause)).collect()
    }

    /// `None` unless zone maps can evaluate the clause.
    pub fn predicate(&self, clause: NodeRef) -> Option<Predicate> {
        let (column, kind) = match clause.view() {
            View::OpExpr(call) => self.comparison(call).or_else(|| self.containment(clause))?,
            View::ScalarArrayOpExpr(call) => self.any_of(call)?,
            View::NullTest(test) => self.null_test(test)?,
            View::Var(_) => self.boolean(clause, true)?,
            View::BoolExpr(boolean) if boolean.is_not() => self.boolean(nodes!(boolean.args).get(0)?, false)?,
            _ => return None,
        };
        Some(Predicate { clause, column: column.index, field: column.field, order: column.order, kind })
    }

    /// The column or `jsonb` field that an expression is, whatever its name.
    pub fn column(&self, node: NodeRef) -> Option<Column> {
        self.plain_column(node).or_else(|| TypedField::of(node, self.relation).map(Column::from))
    }

    fn containment(&self, clause: NodeRef) -> Option<(Column, Kind)> {
        let (field, keys) = TypedField::contained(clause, self.relation)?;
        Some((field.into(), Kind::Fixed(Test::Between(keys.min, keys.max))))
    }

    fn plain_column(&self, node: NodeRef) -> Option<Column> {
        // A varchar compares as text.
        let var = if let View::RelabelType(cast) = node.view() { child!(cast.arg)? } else { node }.as_var()?;
        if var.varno != self.relation || var.varlevelsup != 0 {
            return None;
        }
        let index = usize::try_from(var.varattno).ok()?.checked_sub(1)?;
        let attribute = self.desc.attributes().get(index)?;
        let (order, type_oid) = (columns::order(attribute.atttypid), node.result_type());
        let same = attribute.atttypid == var.vartype && (type_oid == var.vartype || columns::order(type_oid) == order);
        same.then_some(Column { index, type_oid, order, field: None })
    }

    fn boolean(&self, node: NodeRef, value: bool) -> Option<(Column, Kind)> {
        let column = self.column(node)?;
        let keys = order_keys(Order::Bool, Physical::Fixed { len: 1 }, &[u8::from(value)])?;
        (BuiltinType::Bool.is(column.type_oid)).then_some((column, Kind::Fixed(Test::Between(keys.min, keys.max))))
    }

    fn null_test(&self, test: Ref<NullTest>) -> Option<(Column, Kind)> {
        let column = self.column(child!(test.arg)?)?;
        let wanted = if test.tests_for_null() { Test::Null } else { Test::NotNull };
        (!test.argisrow).then_some((column, Kind::Fixed(wanted)))
    }

    fn comparison(&self, expression: Ref<OpExpr>) -> Option<(Column, Kind)> {
        let [left, right] = nodes!(expression.args).pair()?;
        let (column, other, operator) = match self.column(left) {
            Some(column) => (column, right, expression.opno),
            None => (self.column(right)?, left, operators::commutator(expression.opno)),
        };
        let (strategy, type_oid) = strategy(&column, operator, expression.inputcollid)?;
        let operand = self.operand(other, type_oid)?;
        let kind = if is_day(&column, type_oid) { Kind::CompareDay } else { Kind::Compare };
        Some((column, kind(strategy, operand)))
    }

    fn any_of(&self, expression: Ref<ScalarArrayOpExpr>) -> Option<(Column, Kind)> {
        let [left, right] = nodes!(expression.args).pair()?;
        let column = self.column(left)?;
        let (strategy, type_oid) = strategy(&column, expression.opno, expression.inputcollid)?;
        let equality = expression.useOr && strategy == Strategy::Equal;
        if !equality || is_day(&column, type_oid) {
            return None;
        }
        let operand = self.operand(right, type_oid)?;
        Some((column, Kind::AnyOf(operand)))
    }

    /// An expression that has the same value for all rows of a scan.
    fn operand(&self, node: NodeRef, type_oid: Oid) -> Option<Operand> {
        let unknown = self.parent.is_none() && node.as_const().is_none();
        if unknown || node.has_columns() || node.is_volatile() || !speculation::is_recoverable(node) {
            return None;
        }
        Some(Operand {
            expression: node,
            value: self.parent.map_or_else(|| CompiledExpr::standalone(node), |parent| parent.compile(node)),
            type_oid,
        })
    }
}

/// Whether an expression calls user-defined functions. They could fail or have side effects in a scan that finds no row.
pub fn calls_user_functions(expression: NodeRef) -> bool {
    expression.contains_in_level(&mut |node| node.functions().into_iter().any(catalog::is_user_defined))
}

/// The btree strategy of `column operator value` and the type of the value, if the column's zone maps can decide it.
fn strategy(column: &Column, operator: Oid, collation: Oid) -> Option<(Strategy, Oid)> {
    if column.order == Order::None {
        return None;
    }
    let strategy = operators::btree_strategy(operator.valid()?, types::btree_family(column.type_oid).valid()?)?;
    let (left, right) = operators::input_types(operator);
    let fits = left == column.type_oid
        && (comparable(left, right) || is_day(column, right))
        && fits_collation(strategy, collation, column.type_oid);
    fits.then_some((strategy, right))
}

/// Whether a comparison is bytewise under a collation, as the zone maps of strings are.
fn fits_collation(strategy: Strategy, collation: Oid, type_oid: Oid) -> bool {
    sorted_by_bytes(collation, type_oid) || (strategy == Strategy::Equal && equal_by_bytes(collation, type_oid))
}

/// Whether a column of dates is compared with timestamps.
fn is_day(column: &Column, operand: Oid) -> bool {
    BuiltinType::Date.is(column.type_oid) && BuiltinType::Timestamp.is(operand)
}

/// Translates a comparison with a timestamp into a test of dates.
fn compare_day(strategy: Strategy, timestamp: i64) -> Test {
    const DAY: i64 = 86_400_000_000;
    let (day, later) = match timestamp {
        // Both types have the infinities at the ends of their integers.
        i64::MIN => (i32::MIN, false),
        i64::MAX => (i32::MAX, false),
        finite => (i32::try_from(finite.div_euclid(DAY)).unwrap_or(i32::MAX), finite.rem_euclid(DAY) > 0),
    };
    // A timestamp after midnight lies between its day and the next.
    let strategy = match strategy {
        Strategy::Equal if later => return Test::Never,
        Strategy::Less if later => Strategy::LessEqual,
        Strategy::GreaterEqual if later => Strategy::Greater,
        _ => strategy,
    };
    compare(strategy, Order::Signed, order_keys(Order::Signed, Physical::Fixed { len: 4 }, &day.to_le_bytes()))
}

/// Whether the zone map keys of two types are comparable. Timestamps and dates, for example, have different units.
fn comparable(a: Oid, b: Oid) -> bool {
    a == b || [a, b].into_iter().all(BuiltinType::is_integer) || [a, b].into_iter().all(BuiltinType::is_float)
}

impl Predicate {
    /// A predicate on a `jsonb` field skips only whole vectors, and keeps its position among the quals because a cast can fail.
    pub fn is_on_field(&self) -> bool {
        self.field.is_some()
    }

    /// Whether the operand needs an InitPlan that has not run. Only a row that reaches the clause may start that.
    ///
    /// # Safety
    /// `context` must be an expression context in which the operand can be evaluated.
    pub unsafe fn awaits_subquery(&self, context: EvalContext) -> bool {
        match &self.kind {
            Kind::Fixed(_) => false,
            // SAFETY: the context supplies the operand's parameters.
            Kind::Compare(_, operand) | Kind::CompareDay(_, operand) | Kind::AnyOf(operand) => unsafe {
                context.awaits_subquery(operand.expression)
            },
        }
    }

    /// The condition with the value that the operand has now. If that is unknown, it excludes only NULL.
    ///
    /// # Safety
    /// `context` must be an expression context in which the operand can be evaluated; the current memory context must be
    /// short-lived.
    pub unsafe fn condition(&self, context: EvalContext) -> Result<Condition, OrochiError> {
        let mut hashes = Vec::new();
        // SAFETY: the context supplies the operand's parameters, and its result has the operand's type or is an array of it.
        let test = unsafe {
            match &self.kind {
                Kind::Fixed(test) => test.clone(),
                Kind::Compare(strategy, operand) => match operand.evaluate(context) {
                    Value::Known(value) => {
                        if *strategy == Strategy::Equal {
                            hashes.extend(operand.hash(value));
                        }
                        compare(*strategy, self.order, operand.keys(value))
                    }
                    Value::Null => Test::Never,
                    Value::Unknown => Test::NotNull,
                },
                Kind::CompareDay(strategy, operand) => match operand.evaluate(context) {
                    Value::Known(value) => compare_day(*strategy, value.value() as i64),
                    Value::Null => Test::Never,
                    Value::Unknown => Test::NotNull,
                },
                Kind::AnyOf(operand) => match operand.evaluate(context) {
                    Value::Known(array) => {
                        // Nothing equals a NULL element.
                        let elements: Vec<Datum> = FlatArray::from_datum(array).elements().flatten().collect();
                        if elements.len() <= MAX_HASHES {
                            let all: Option<Vec<u64>> = elements.iter().map(|value| operand.hash(*value)).collect();
                            hashes = all.unwrap_or_default();
                        }
                        operand.element_keys(&elements)?.map_or(Test::NotNull, Test::OneOf)
                    }
                    Value::Null => Test::Never,
                    Value::Unknown => Test::NotNull,
                },
            }
        };
        hashes.retain(|_| !self.is_on_field());
        let exact = match &self.kind {
            _ if self.is_on_field() => false,
            Kind::Fixed(_) => true,
            // Of a value that has no keys only this much is known.
            _ => self.order.is_exact() && test != Test::NotNull,
        };
        Ok(Condition {
            column: self.column,
            field: self.field.clone(),
            order: self.order,
            test,
            exact,
            or_null: false,
            hashes,
        })
    }
}

/// The value of an operand.
enum Value {
    Known(Datum),
    Null,
    /// It raises an error, or awaits a subquery.
    Unknown,
}

impl Operand {
    /// # Safety
    /// As for [`Predicate::condition`].
    unsafe fn evaluate(&self, context: EvalContext) -> Value {
        // SAFETY: the context supplies the operand's parameters.
        if unsafe { context.awaits_subquery(self.expression) } {
            return Value::Unknown;
        }
        // SAFETY: the operand reads no columns.
        match speculation::attempt(|| unsafe { self.value.evaluate(context) }) {
            Some(Some(value)) => Value::Known(value),
            Some(None) => Value::Null,
            None => Value::Unknown,
        }
    }

    /// The range of keys that contains a value, if it has one.
    ///
    /// # Safety
    /// As for [`Self::with_bytes`].
    unsafe fn keys(&self, value: Datum) -> Option<Zone> {
        // SAFETY: `value` has the operand's type.
        unsafe { self.with_bytes(value, order_keys) }
    }

    /// The value's hash in Bloom filters.
    ///
    /// # Safety
    /// As for [`Self::with_bytes`].
    unsafe fn hash(&self, value: Datum) -> Option<u64> {
        // SAFETY: `value` has the operand's type.
        unsafe { self.with_bytes(value, equality_hash) }
    }

    /// Applies a function to a value's stored representation.
    ///
    /// # Safety
    /// `value` must be of the operand's type; the current context must be short-lived.
    unsafe fn with_bytes<T>(
        &self,
        value: Datum,
        function: impl FnOnce(Order, Physical, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let TypeLayout { len, by_value, align } = TypeLayout::of(self.type_oid);
        // SAFETY: the layout is that of the value's type, so only pass-by-reference values are dereferenced.
        unsafe {
            let ColumnType { physical, order } = columns::stored_type(len, align, self.type_oid);
            if by_value {
                let word = (value.value() as u64).to_le_bytes();
                return function(order, physical, word.get(..usize::try_from(len).ok()?)?);
            }
            let plain = values::plain(value, len);
            function(order, physical, values::pointed_bytes(plain, len))
        }
    }

    /// The sorted keys of an array's elements. `None` if an element has no key.
    ///
    /// # Safety
    /// `elements` must be values of the operand's type; the current context must be short-lived.
    unsafe fn element_keys(&self, elements: &[Datum]) -> Result<Option<Vec<Zone>>, OrochiError> {
        let mut keys = Vec::new();
        keys.try_reserve(elements.len()).map_err(|_| OrochiError::OutOfMemory {
            detail: format!("Failed while allocating zone map keys for {} array elements.", elements.len()),
        })?;
        for value in elements {
            // SAFETY: each element has the operand's type.
            match unsafe { self.keys(*value) } {
                Some(zone) => keys.push(zone),
                None => return Ok(None),
            }
        }
        // Zones around values are alike wide in keys, so an order by one bound is one by the other, but at the ends.
        keys.sort_unstable_by_key(|zone| (zone.min, zone.max));
        Ok(keys.is_sorted_by_key(|zone| zone.max).then_some(keys))
    }
}

/// The test for a comparison with a value within `keys`. In an exact order, a strict comparison also excludes the bound.
fn compare(strategy: Strategy, order: Order, keys: Option<Zone>) -> Test {
    let Some(Zone { min, max }) = keys else { return Test::NotNull };
    let exact = order.is_exact();
    match strategy {
        Strategy::Less if exact => max.checked_sub(1).map_or(Test::Never, |high| Test::Between(0, high)),
        Strategy::Less | Strategy::LessEqual => Test::Between(0, max),
        Strategy::Equal => Test::Between(min, max),
        Strategy::Greater if exact => min.checked_add(1).map_or(Test::Never, |low| Test::Between(low, u64::MAX)),
        Strategy::Greater | Strategy::GreaterEqual => Test::Between(min, u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(strategy: Strategy, order: Order, key: u64) -> Test {
        compare(strategy, order, Some(Zone { min: key, max: key }))
    }

    #[test]
    fn nothing_lies_beyond_the_ends() {
        assert_eq!(test(Strategy::Less, Order::Signed, 0), Test::Never);
        assert_eq!(test(Strategy::Greater, Order::Signed, u64::MAX), Test::Never);
        assert_eq!(test(Strategy::Less, Order::Signed, 9), Test::Between(0, 8));
        assert_eq!(test(Strategy::Greater, Order::Signed, 9), Test::Between(10, u64::MAX));
        assert_eq!(test(Strategy::Equal, Order::Signed, 9), Test::Between(9, 9));
    }

    #[test]
    fn days_end_where_the_next_begin() {
        let key =
            |day: i32| order_keys(Order::Signed, Physical::Fixed { len: 4 }, &day.to_le_bytes()).map(|zone| zone.min);
        let test = |strategy: Strategy, timestamp: i64| match compare_day(strategy, timestamp) {
            Test::Between(low, high) => (Some(low).filter(|low| *low > 0), Some(high).filter(|high| *high < u64::MAX)),
            other => panic!("{other:?}"),
        };
        let noon = 86_400_000_000 * 5 / 2;
        assert_eq!(test(Strategy::Less, noon), (None, key(2)));
        assert_eq!(test(Strategy::Less, noon * 2), (None, key(4)));
        assert_eq!(test(Strategy::LessEqual, -noon), (None, key(-3)));
        assert_eq!(test(Strategy::GreaterEqual, noon), (key(3), None));
        assert_eq!(test(Strategy::Greater, noon * 2), (key(6), None));
        assert_eq!(test(Strategy::Equal, noon * 2), (key(5), key(5)));
        assert_eq!(compare_day(Strategy::Equal, noon), Test::Never);
        assert_eq!(test(Strategy::Less, i64::MAX), (None, key(i32::MAX - 1)));
        assert_eq!(test(Strategy::Greater, i64::MIN), (key(i32::MIN + 1), None));
    }

    #[test]
    fn a_prefix_says_nothing_of_what_equals_it() {
        assert_eq!(test(Strategy::Less, Order::Bytes, 9), Test::Between(0, 9));
        assert_eq!(test(Strategy::Greater, Order::Padded, 9), Test::Between(9, u64::MAX));
        assert_eq!(compare(Strategy::Less, Order::Bytes, None), Test::NotNull);
    }
}
