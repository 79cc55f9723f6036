//! Chunk pruning by `time_bucket` predicates: `time_bucket('1 day', time) = x` implies `time >= x AND time < x + '1 day'`.
//!
//! The implied predicates are added when the planner opens a hypertable. By then it has pushed predicates down through views and GROUP BY,
//! folded constants, and inlined `time_bucket`, but not yet distributed predicates to the tables.

use super::buckets::Buckets;
use super::grid::Grid;
use crate::cluster::planner::shippable::is_unsafe_for_pruning;
use crate::hypertable::interval::Unit;
use crate::hypertable::key::Kind;
use crate::hypertable::now;
use crate::pg::catalog::BuiltinType;
use crate::pg::node::build::{Strategy, call, constant, orochi_function_name};
use crate::pg::node::{NodeRef, Planner, Ref, bigint, case_when, children};
use crate::pg::pg_sys::{self, FuncExpr, NodeTag, Query, Var};
use crate::pg::types::time_zone::Zone;
use pgrx::datum::Interval;

const DATE_BIN: [u32; 2] =
    [pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMP_TIMESTAMP, pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMPTZ_TIMESTAMPTZ];
const DAY: i64 = 86_400_000_000;
/// More than any time zone's offset has changed.
const ZONE_MARGIN: i64 = 2 * DAY;

/// # Safety
/// Arguments as PostgreSQL passes them to `get_relation_info_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_predicates(root: *mut pg_sys::PlannerInfo, rel: *mut pg_sys::RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, index) = unsafe { (Ref::of(root), Ref::of(rel).index()) };
    root.add_implied_conditions(&|condition| implied(root, index, condition).unwrap_or_default());
}

/// What a condition implies for the time column of a table.
fn implied(root: Planner, index: i32, condition: NodeRef) -> Option<Vec<NodeRef>> {
    let (bucket, strategy, bound) = Strategy::of(condition, |operand| BucketCall::of(root.query(), index, operand))?;
    let is_subplan = &mut |node: NodeRef| matches!(node.tag(), NodeTag::T_SubPlan | NodeTag::T_AlternativeSubPlan);
    if bound.contains(is_subplan) || !bound.is_row_independent() || Kind::of(bound.result_type()).is_none() {
        return None;
    }
    if is_unsafe_for_pruning(root, bound) {
        return None;
    }
    let lower = (strategy >= Strategy::Equal).then(|| bucket.lower_bound(strategy, bound));
    let upper = (strategy <= Strategy::Equal).then(|| bucket.upper_bound(strategy, bound)).flatten();
    Some(lower.into_iter().chain(upper).collect())
}

/// An inlined `time_bucket`, or a `date_bin`, of a hypertable's time column with otherwise constant arguments.
struct BucketCall {
    column: NodeRef,
    kind: Kind,
    grid: Grid,
}

/// The value of a finite constant.
fn tick_of(node: NodeRef) -> Option<i64> {
    let constant = node.as_const().filter(|constant| !constant.constisnull)?;
    let kind = Kind::of(constant.consttype)?;
    // SAFETY: the kind is that of the constant's type.
    Some(unsafe { kind.tick(constant.constvalue) }).filter(|tick| kind.limits().has(*tick))
}

/// Strips `AT TIME ZONE 'UTC'`, which changes the type but not the ticks.
fn without_utc(node: NodeRef) -> NodeRef {
    let is_utc = |name: String| name == "Etc/UTC" || name == "UTC" && Zone::new(&name).offset(0) == 0;
    let conversions = [pg_sys::F_TIMEZONE_TEXT_TIMESTAMP, pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ];
    let conversion = node.cast::<FuncExpr>().filter(|call| conversions.contains(&call.funcid.to_u32()));
    match conversion.map(|call| children!(call.args)).as_deref() {
        Some([zone, value]) if zone.constant_value().is_some_and(is_utc) => *value,
        _ => node,
    }
}

/// `Some(None)` for an argument that is absent or null.
fn optional<T>(argument: Option<&NodeRef>, value: impl Fn(NodeRef) -> Option<T>) -> Option<Option<T>> {
    argument.filter(|argument| !argument.is_null_constant()).map_or(Some(None), |argument| value(*argument).map(Some))
}

impl BucketCall {
    fn of(query: Ref<Query>, index: i32, operand: NodeRef) -> Option<Self> {
        let function = without_utc(operand).cast::<FuncExpr>()?;
        let [width, time, ref options @ ..] = children!(function.args)[..] else { return None };
        let column = without_utc(time).cast::<Var>().filter(|column| column.varno == index)?.node();
        let is_bucket = DATE_BIN.contains(&function.funcid.to_u32())
            || ["time_bucket", "time_bucket_months", "time_bucket_date"]
                .contains(&&*orochi_function_name(function.funcid)?);
        let is_time = || now::is_time_column(query, index, column);
        if !is_bucket || column.result_type() != operand.result_type() || !is_time() {
            return None;
        }
        let kind = Kind::of(column.result_type())?;
        let zone = options.first().and_then(|zone| zone.constant_value::<String>()).map(|name| Zone::new(&name));
        let options = &options[usize::from(zone.is_some())..];
        let (origin, offset) =
            (optional(options.first(), tick_of)?, optional(options.get(1), NodeRef::constant_value)?);
        let origin = origin.map(|origin| origin + zone.as_ref().map_or(0, |zone| zone.offset(origin)));
        let buckets = match kind.unit() {
            Unit::Number => Buckets::of_integers(tick_of(width)?, origin?),
            unit => Buckets::new(unit, &width.constant_value()?, origin, offset.as_ref()),
        };
        Some(Self { column, kind, grid: Grid { buckets: buckets.ok()?, zone } })
    }

    /// For a constant: the start of the first bucket after it, or at it if `is_inclusive`.
    fn boundary(&self, bound: NodeRef, is_inclusive: bool) -> Option<NodeRef> {
        let is_comparable = bound.result_type() == self.column.result_type() || self.kind.unit() == Unit::Number;
        let tick = tick_of(bound).filter(|_| is_comparable)?.checked_sub(is_inclusive.into())?;
        let next = self.grid.next(self.grid.floor(tick)?, self.kind.limits().last)?;
        self.kind.limits().has(next).then(|| constant(self.column.result_type(), next))
    }

    /// No time is earlier than the start of its bucket.
    fn lower_bound(&self, strategy: Strategy, bound: NodeRef) -> NodeRef {
        Strategy::GreaterEqual.apply(self.column, self.boundary(bound, strategy != Strategy::Greater).unwrap_or(bound))
    }

    fn upper_bound(&self, strategy: Strategy, bound: NodeRef) -> Option<NodeRef> {
        match self.boundary(bound, strategy == Strategy::Less) {
            Some(end) => Some(Strategy::Less.apply(self.column, end)),
            None => Some(Strategy::LessEqual.apply(self.column, self.plus_bucket(bound)?)),
        }
    }

    /// An expression for the bound plus at least the longest bucket. It saturates instead of raising an error.
    fn plus_bucket(&self, bound: NodeRef) -> Option<NodeRef> {
        let length = self.grid.buckets.max_length();
        let margin =
            if self.grid.zone.is_some() || bound.result_type() != self.column.result_type() { ZONE_MARGIN } else { 0 };
        let microseconds = || length.checked_mul(if self.kind == Kind::Date { DAY } else { 1 })?.checked_add(margin);
        let interval =
            |length| Some((length, constant(BuiltinType::Interval.oid(), Interval::new(0, 0, length).ok()?)));
        let days = |days: i32| (days.into(), constant(BuiltinType::Int4.oid(), days));
        let (bound, plus, (ticks, addend), infinity) = match Kind::of(bound.result_type())? {
            Kind::TimestampTz => (bound, pg_sys::F_TIMESTAMPTZ_PL_INTERVAL, interval(microseconds()?)?, i64::MAX),
            Kind::Timestamp => (bound, pg_sys::F_TIMESTAMP_PL_INTERVAL, interval(microseconds()?)?, i64::MAX),
            Kind::Date => (bound, pg_sys::F_DATE_PLI, days((microseconds()? / DAY + 1) as i32), i32::MAX.into()),
            _ => (bound.cast_to(BuiltinType::Int8.oid())?, pg_sys::F_INT8PL, (length, bigint(length)), i64::MAX),
        };
        let r#type = bound.result_type();
        let fits = Strategy::Less.apply(bound, constant(r#type, Kind::of(r#type)?.limits().last - ticks));
        let sum = case_when(fits, Some(call(plus.into(), r#type, &[bound, addend])), constant(r#type, infinity));
        Some(Planner::for_folding(None).fold(sum))
    }
}
